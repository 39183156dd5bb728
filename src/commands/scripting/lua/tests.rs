//! Scripts end, whatever they do; and end alike on all replicas.

use super::*;
use crate::scripting::supervised::answers::ANSWERS_SINCE;
use crate::testing::TestGroup;
use crate::Call;
use ringfort_protocol::{OwnedArgs, Proto};
use ringfort_store::rdb::{put_record, KeyRecords};
use ringfort_store::{Databases, Deadline, Limits};

fn eval(group: &mut TestGroup, script: &str, keys: &[&str]) -> String {
    let count = keys.len().to_string();
    let words = ["EVAL", script, &count];
    group.run_args(words.iter().chain(keys))
}

/// Runs a script that may run so many instructions.
fn run_within(instructions_max: i64, script: &str) -> String {
    let terms = Terms {
        instructions_max,
        ..Terms::of(Call::SEMANTICS_NEWEST)
    };
    run_on_terms(&mut TestGroup::new(), terms, script)
}

fn run_on_terms(group: &mut TestGroup, terms: Terms, script: &str) -> String {
    run_under(Call::SEMANTICS_NEWEST, group, terms, script)
}

fn run_under(semantics: u16, group: &mut TestGroup, terms: Terms, script: &str) -> String {
    let args = OwnedArgs::new(["EVAL", script, "1", "k"]);
    let call = Call {
        args: args.as_args(),
        now: group.now,
        seed: 1,
        database: 0,
        proto: Proto::Resp2,
        semantics,
    };
    let mut out = Vec::new();
    with(|lua| {
        let compiled = lua.compile(script.as_bytes()).unwrap();
        let running = RunningScript::new(Data::Write(&mut group.databases), &call, terms);
        lua.run(&compiled, running, &mut Reply::new(&mut out, Proto::Resp2));
    });
    String::from_utf8_lossy(&out).into_owned()
}

#[test]
fn a_script_that_does_not_end_is_ended() {
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function(e) return e end) end",
        "while true do coroutine.wrap(function() for i = 1, 200 do end end)() end",
        "while true do pcall(redis.call, 'get', KEYS[1]) end",
        "local function f() return f() end f()",
        // Exponential in a plain matcher of patterns.
        "return string.find(string.rep('a', 40), string.rep('a?', 40)..string.rep('a', 41))",
        "return string.find(string.rep('a', 20000), '.-.-.-b')",
        "while true do string.rep('x', 1000000) end",
    ] {
        let reply = run_within(3_000_000, script);
        assert!(reply.contains("was ended after"), "{script}: {reply}");
    }
}

#[test]
fn a_script_knows_the_commands_that_all_replicas_know() {
    let run = |semantics| {
        let script = "return redis.call('PFADD', KEYS[1], 'a')";
        let mut group = TestGroup::new();
        run_under(semantics, &mut group, Terms::of(semantics), script)
    };
    assert_eq!(run(Call::SEMANTICS_NEWEST), ":1\r\n");
    let reply = run(Call::SEMANTICS_FIRST);
    assert!(
        reply.starts_with("-ERR Unknown Redis command called from script"),
        "{reply}"
    );
}

/// Where nodes of the last release are left, a script that goes by the version would do one thing there and another here.
#[test]
fn a_script_is_told_the_version_that_all_replicas_tell() {
    let run = |semantics| {
        let script = "return redis.REDIS_VERSION .. ' ' .. redis.REDIS_VERSION_NUM";
        let mut group = TestGroup::new();
        run_under(semantics, &mut group, Terms::of(semantics), script)
    };
    for _ in 0..2 {
        assert_eq!(run(1), "$12\r\n7.2.5 459269\r\n");
        assert_eq!(run(3), "$12\r\n8.2.3 524803\r\n");
        assert_eq!(run(8), "$12\r\n8.8.0 526336\r\n");
    }
}

#[test]
#[ignore = "slow"]
fn a_script_that_takes_all_memory_is_ended() {
    for script in [
        "local s = 'x' while true do s = s .. s end",
        "local s = 'x' while true do pcall(function() s = s .. s end) end",
        "local t = {} for i = 1, 1e9 do t[i] = {i} end",
        "return string.rep('x', 1e10)",
    ] {
        let reply = run_within(1_000_000_000, script);
        assert!(reply.contains("MB of memory"), "{script}: {reply}");
    }
    assert_eq!(run_within(1_000, "return 1"), ":1\r\n");
}

#[test]
fn some_hundred_megabytes_of_garbage_are_allowed() {
    let script = "local s = string.rep('x', 100000) local n = 0 for i = 1, 3000 do n = n + #(s..i) end return 1";
    assert_eq!(run_within(10_000_000, script), ":1\r\n");
}

/// A loop of many calls was ended for the garbage that their replies are.
#[test]
#[ignore = "slow"]
fn garbage_is_collected_while_a_script_runs() {
    let script = "local n = 0 for i = 100000, 250000 do n = n + #string.rep(i, 800) end return 1";
    assert_eq!(run_within(1_000_000_000, script), ":1\r\n");
    let once = Terms::of(1);
    let reply = run_on_terms(&mut TestGroup::new(), once, script);
    assert!(reply.contains("MB of memory"), "as ever: {reply}");
}

#[test]
fn a_script_is_put_off_only_before_it_has_written() {
    let terms = Terms {
        instructions_max: 20_000_000,
        may_be_put_off: true,
        ..Terms::of(Call::SEMANTICS_NEWEST)
    };
    let mut group = TestGroup::new();
    let run = |group: &mut TestGroup, script| run_on_terms(group, terms, script);
    let reply = run(
        &mut group,
        "pcall(function() while true do end end) redis.call('set', KEYS[1], 1)",
    );
    assert_eq!(reply.as_bytes(), PUT_OFF);
    assert_eq!(group.run("EXISTS k"), ":0");
    let reply = run(
        &mut group,
        "redis.call('set', KEYS[1], 1) for i = 1, 6000000 do end return 1",
    );
    assert_eq!(reply, ":1\r\n");
    let reply = run(
        &mut group,
        "redis.call('set', KEYS[1], 1) while true do end",
    );
    assert!(
        reply.contains("after 20000000 instructions; what it has written before stays"),
        "{reply}"
    );
}

/// Each of these took all memory, or the thread for hours, on every replica.
#[test]
#[ignore = "slow"]
fn what_costs_much_is_paid_for() {
    let mut group = TestGroup::new();
    for script in [
        "local t = {1} for i = 1, 60 do t = {t, t} end return t",
        "local t = {1} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
        "local t = {1} for i = 1, 15 do local u = {} for j = 1, 50 do u[j] = t end t = u end return cmsgpack.pack(t)",
        "local s, t = string.rep('x', 1e8), {} for i = 1, 7000 do t[i] = s end return redis.call('rpush', KEYS[1], unpack(t))",
        "local s, t = string.rep('x', 1e8), {} for i = 1, 7000 do t[i] = s end return #cmsgpack.pack(unpack(t))",
        "xpcall(function() while true do end end, function() while true do end end)",
        "table.insert({}, -2147483647, 1)",
        "return #string.rep('', 2147483647)",
    ] {
        let reply = run_within(10_000_000, script);
        assert!(reply.starts_with("-ERR the script was ended"), "{script}: {:.200}", reply);
    }
    assert_eq!(
        eval(
            &mut group,
            "return string.format('%d %.0f', 1700000000, 1700000000000)",
            &[]
        ),
        "$24 1700000000 1700000000000"
    );
    assert_eq!(
        eval(
            &mut group,
            "local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 9) return table.concat(t, ',')",
            &[]
        ),
        "$7 9,1,2,3"
    );
    assert_eq!(
        eval(
            &mut group,
            "return select(2, xpcall(function() error('a', 0) end, function(e) return e..'b' end))",
            &[]
        ),
        "$2 ab"
    );
}

#[test]
fn an_error_leaves_nothing_behind_in_the_tables_of_all_scripts() {
    let mut group = TestGroup::new();
    assert!(eval(&mut group, "error(redis)", &[]).starts_with('-'));
    assert_eq!(
        eval(&mut group, "return tostring(rawget(redis, 'line'))", &[]),
        "$3 nil"
    );
}

#[test]
fn scripts_made_to_break_the_state_do_not() {
    let mut group = TestGroup::new();
    let mut failed = Vec::new();
    for script in [
        "return loadstring(string.dump(function() return 1 end)) == nil and 1",
        "local f = function() return f end return pcall(string.rep) and 2 or 1",
        "local s = string.rep('(', 1000) return loadstring('return '..s) == nil and 1",
        "return pcall(string.find, string.rep('a', 1e5), string.rep('a?', 1e5)) and 2 or 1",
        "local function f() return 1 + f() end return pcall(f) and 2 or 1",
        "local function f() return pcall(f) end f() return 1",
        "return pcall(unpack, {}, -2147483647, 2147483647) and 2 or 1",
        "return pcall(unpack, {}, 0, 2^31) and 2 or 1",
        "return pcall(cjson.encode, setmetatable({}, {__index = error})) and 1",
        "return pcall(string.gsub, 'abc', '%w', error) and 2 or 1",
        "local t = {} for i = 1, 300 do t = {t} end return #cmsgpack.pack(t) > 0 and 1",
        "return pcall(cmsgpack.unpack, string.rep('\\145', 5000)) and 2 or 1",
        "return pcall(struct.unpack, 'I32c2147483647', 'abc') and 2 or 1",
        "return pcall(setmetatable, redis, {}) and 2 or 1",
        "cjson.encode_max_depth(2^31-1) local t = {} t[1] = t return pcall(cjson.encode, t) and 2 or 1",
        "cjson.decode_max_depth(2^31-1) return pcall(cjson.decode, string.rep('[', 5000)) and 2 or 1",
    ] {
        let reply = eval(&mut group, script, &[]);
        if reply != ":1" {
            failed.push((script, reply));
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn a_reply_that_holds_itself_ends() {
    let reply = eval(&mut TestGroup::new(), "local t = {} t[1] = t return t", &[]);
    assert!(reply.ends_with("-ERR reached lua stack limit"), "{reply}");
}

/// What could tell one replica from another goes into the data, and the data is compared.
#[test]
fn replicas_that_run_the_same_scripts_have_the_same_data() {
    const SCRIPTS: &[&str] = &[
        "for i = 1, 20 do redis.call('rpush', KEYS[1], math.random(), math.random(100)) end",
        "local t = {} for i = 1, 50 do t['k'..i] = i t[i * 7] = i end t.k3 = nil for k, v in pairs(t) do redis.call('rpush', KEYS[1], k, v) end",
        "redis.call('rpush', KEYS[1], unpack(redis.call('time')))",
        "redis.call('rpush', KEYS[1], tostring({}), tostring(redis.call), tostring(coroutine.create(error)), os.clock(), collectgarbage('count'))",
        "redis.call('sadd', KEYS[2], 'a', 'b', 'c', 'd', 'e') redis.call('rpush', KEYS[1], redis.call('spop', KEYS[2]), redis.call('srandmember', KEYS[2]))",
        "redis.call('rpush', KEYS[1], cjson.encode({x=1,y=2,z=3,a=4}))",
        "redis.call('rpush', KEYS[1], 'before') local t = {[{}]=1,[{}]=2} for k in pairs(t) do redis.call('rpush', KEYS[1], t[k]) end",
        // What the collector has taken shows.
"local weak, n = setmetatable({}, {__mode = 'v'}), 0 for i = 1, 1000 do weak[i] = {i} end for i = 1, 11000000 do end for i = 1, 1000 do if weak[i] then n = n + 1 end end redis.call('rpush', KEYS[1], n)",
        "local t = {} for i = 1, 70 do t['a'..i] = i end for i = 1, 70, 2 do t['a'..i] = nil end for i = 1, 11000000 do end for i = 1, 70, 3 do t['a'..i] = i end for k, v in pairs(t) do redis.call('rpush', KEYS[1], k, v) end",
        "local s = 0 while true do redis.call('incr', KEYS[3]) end",
    ];
    /// The last script does not end by itself.
    const TERMS: &str = "12000000";
    let replica = |past: usize| {
        std::thread::spawn(move || {
            let mut group = TestGroup::new();
            // Each thread has a state of its own, and this one a past.
            let mut other = TestGroup::new();
            for number in 0..past {
                let script = format!("local t = {{}} for i = 1, 100 do t[i] = 'x{number}'..i end return math.random()");
                eval(&mut other, &script, &[]);
            }
            let run =
                |script: &&str| group.run_args(["RF.EVAL", script, "3", "list", "set", "n", TERMS]);
            let replies: Vec<String> = SCRIPTS.iter().map(run).collect();
            (replies, group.databases.digest())
        })
    };
    let [one, other] = [0, 300].map(replica).map(|thread| thread.join().unwrap());
    assert_eq!(one, other);
    assert_eq!(one.0[6], "$-1");
    assert!(one.0[9].contains("was ended after"), "{:?}", one.0);
}

#[test]
fn the_order_of_keys_that_are_objects_is_part_of_the_semantics() {
    let script = "local t, order = {[type] = 'a', [string] = 'b', [cjson.null] = 'c'}, {}
        for i = 1, 9 do t[i % 2 == 0 and {} or function() return i end] = i end
        for _, value in pairs(t) do order[#order + 1] = value end
        return table.concat(order)";
    let run = |semantics| {
        run_under(
            semantics,
            &mut TestGroup::new(),
            Terms::of(semantics),
            script,
        )
    };
    for _ in 0..2 {
        assert_eq!(run(11), "$12\r\nc123456789ba\r\n");
    }
    assert!(run(10).contains("cannot walk over a table"));
}

/// Where a replica keeps its keys, how much room it has left around them and how a string came to be is in no snapshot. What a script writes must
/// not depend on it.
#[test]
fn a_replica_that_began_with_a_snapshot_goes_on_alike() {
    let mut one = TestGroup::new();
    (0..300).for_each(|number| drop(one.run(&format!("SET key:{number} {number}"))));
    let list = (0..40).map(|number| format!(" element:{number}"));
    one.run(&format!("RPUSH list{}", list.collect::<String>()));
    one.run("LPOP list 30");
    one.run("SET edited 12");
    one.run("APPEND edited 3");
    one.run("INCRBYFLOAT float 7");
    one.run("SETBIT long 30000 1");
    one.run("SETBIT long 33000 1");
    let mut other = TestGroup::new();
    other.databases = Databases::new(16, (7, 9), Limits::default());
    // Later versions log the leader's answers instead.
    (one.semantics, other.semantics) = (ANSWERS_SINCE - 1, ANSWERS_SINCE - 1);
    let keyspace = one.databases.keyspace(0);
    keyspace.for_each(one.now, |key, value, deadline| {
        let mut record = Vec::new();
        put_record(0, key, deadline.into(), value, &mut record);
        let record = KeyRecords::new(&record).next().unwrap().unwrap();
        let keyspace = other.databases.keyspace_mut(0);
        keyspace.set(&record.key, record.value, Deadline::None, one.now);
    });
    assert_eq!(one.databases.digest(), other.databases.digest());
    // Outside of scripts each answers for itself.
    for own in ["MEMORY USAGE long", "OBJECT ENCODING edited", "KEYS *"] {
        assert_ne!(one.run(own), other.run(own), "{own}");
    }
    let tell = |what: &str| {
        format!("for _, key in ipairs(redis.call('keys', '*')) do redis.call('rpush', KEYS[1], key, redis.call({what}, key)) end return redis.call('llen', KEYS[1])")
    };
    for what in [
        "'memory', 'usage'",
        "'object', 'encoding'",
        "'object', 'refcount'",
    ] {
        let script = tell(what);
        let replies = [&mut one, &mut other].map(|group| eval(group, &script, &["told"]));
        assert!(replies[0].starts_with(':'), "{what}: {}", replies[0]);
        assert_eq!(replies[0], replies[1], "{what}");
        let digests = [&one, &other].map(|group| group.databases.digest());
        assert_eq!(digests[0], digests[1], "{what}");
        for group in [&mut one, &mut other] {
            group.run("DEL told");
        }
    }
    for mark in ["idletime", "freq"] {
        let script = format!("return redis.call('object', '{mark}', KEYS[1])");
        let reply = eval(&mut one, &script, &["list"]);
        assert!(reply.contains("how one node has used the key"), "{reply}");
    }
}

#[test]
fn a_key_that_may_not_be_here_is_an_error_and_not_absent() {
    let mut group = TestGroup::new();
    let scope = |key: &[u8]| key.starts_with(b"here");
    group.databases.set_scope(Some(Arc::new(scope)));
    let mut get = |key: &str| {
        eval(
            &mut group,
            &format!("return redis.call('get','{key}')"),
            &[],
        )
    };
    assert_eq!(get("here:1"), "$-1");
    assert!(get("there").starts_with(
        "-ERR the script uses the key 'there', which lives in another Raft group: declare it in KEYS"
    ));
    let mut run = |script: &str| eval(&mut group, script, &[]);
    assert!(run("return redis.call('mget','here','there')").contains("'there'"));
    assert!(
        run("redis.call('lpush','here','x') return redis.call('sort','here','by','w*')")
            .contains("'wx'")
    );
    assert!(run("return redis.call('dbsize')").contains("works on the keys of all Raft groups"));
    assert!(run("return redis.call('scan',0)").contains("works on the keys of all Raft groups"));
}

/// Calls the function `f` of a library whose code, behind the first line, is this.
fn call(group: &mut TestGroup, code: &str) -> String {
    let callee = format!("f\n{}#!lua name=l\n{code}", "0".repeat(40));
    group.run_args(["RF.FCALL", &callee, "1", "k", "3000000"])
}

fn learn(code: &str) -> Result<Vec<Function>, String> {
    with(|lua| {
        let library = lua.compile_library(format!("#!lua name=l\n{code}").as_bytes())?;
        lua.learn(&library)
    })
}

#[test]
fn a_call_finds_a_library_as_its_code_has_left_it() {
    let mut group = TestGroup::new();
    let code = "local n, t = 0, {} redis.register_function('f', function() n = n + 1 t[#t + 1] = n return {n, #t} end)";
    for _ in 0..3 {
        assert_eq!(call(&mut group, code), "*2 :1 :1");
    }
}

/// The code of a library sees other globals than scripts: whatever ends it, scripts find their own again.
#[test]
fn a_library_that_does_not_end_is_ended_and_leaves_nothing_behind() {
    let register = "redis.register_function('f', function() return 1 end)";
    for code in [
        format!("{register} while true do end"),
        format!("{register} local s = 'x' while true do s = s .. s end"),
        format!("{register} foo()"),
    ] {
        let learned = learn(&code);
        let error = learned.expect_err("it is ended");
        assert!(
            error.starts_with("ERR Error registering functions: ERR "),
            "{error}"
        );
        let mut group = TestGroup::new();
        assert!(call(&mut group, &code).starts_with("-ERR "));
        let script = "return {KEYS[1], type(redis.call), math.max(1, 2)}";
        assert_eq!(eval(&mut group, script, &["k"]), "*3 $1 k $8 function :2");
    }
    assert_eq!(learn(register).unwrap().len(), 1);
}

#[test]
fn the_clock_of_a_script_that_may_write_is_the_same_on_every_replica() {
    let elapsed = |semantics| {
        let script =
            "local start = os.clock() for i = 1, 1e5 do end return (os.clock() - start) * 1e6";
        let mut group = TestGroup::new();
        run_under(semantics, &mut group, Terms::of(semantics), script)
    };
    assert_eq!(elapsed(3), ":0\r\n");
    assert_ne!(elapsed(8), ":0\r\n");
    assert_eq!(elapsed(8), elapsed(8));
}
