//! Generates scripts that call every library function with plausible and with hostile arguments, and show all that they can observe.

use ringfort_store::Rng;

/// `v` holds the values, and `show` records results. Calls are protected, so that an error is just another result.
const PROLOGUE: &str = r#"
local v, log = {{}, {}, {1, 2, 3}, {a = 1}, setmetatable({}, {__mode = 'kv'}), 'text', 7, function(...) return ... end}, {}
local function note(value)
  local _, packed = pcall(cmsgpack.pack, value)
  log[#log + 1] = redis.sha1hex(packed) .. ' ' .. string.sub(tostring(value), 1, 60)
end
local function show(...)
  for i = 1, math.min(select('#', ...), 4) do note((select(i, ...))) end
  return (select(2, ...))
end
local function walk(t) local all = {#t} for k, value in pairs(t) do all[#all + 1] = tostring(k) .. tostring(value) end return all end
local function nest(depth, key) local t = {} for _ = 1, depth do t = {[key] = t} end return t end
local function deep(depth, f, ...)
  if depth == 0 then return f(...) end
  local arguments = {...}
  return (string.gsub('x', '.', function() return tostring((deep(depth - 1, f, unpack(arguments)))) end))
end
local function collect(value) for _ = 1, 10000000 do end return value end
"#;

/// Functions, with the kinds of their arguments; see [`argument`].
const FUNCTIONS: &str = "string.find:spn? string.match:spn string.gsub:sp?n string.gsub:spsn string.gmatch:sp string.rep:si \
    string.sub:snn string.byte:snn string.char:nn string.format:s?? string.upper:s string.reverse:s string.len:s string.dump:f \
    table.concat:tsii table.insert:t? table.insert:ti? table.remove:ti table.sort:t table.sort:tf table.maxn:t table.foreach:tf \
    table.foreachi:tf table.getn:t table.setn:tn cjson.encode:t cjson.encode:? cjson.decode:j cjson.new: cjson.encode_max_depth:n \
    cjson.decode_max_depth:n cjson.encode_sparse_array:?nn cjson.encode_number_precision:n cjson.encode_invalid_numbers:? \
    cjson.decode_invalid_numbers:? cmsgpack.pack:t? cmsgpack.unpack:m cmsgpack.unpack_one:mn cmsgpack.unpack_limit:mnn \
    struct.pack:o??? struct.unpack:osn struct.size:o bit.tobit:n bit.band:nn bit.lshift:nn bit.arshift:nn bit.rol:nn bit.bswap:n \
    bit.tohex:nn math.random:nn math.randomseed:n math.fmod:nn math.ldexp:nn next:t? rawget:t? rawset:t?? rawequal:?? unpack:tnn \
    select:n?? tonumber:sn tostring:? type:? setmetatable:tt getmetatable:? loadstring:ss load:f error:?n assert:?? xpcall:ff \
    coroutine.create:f coroutine.wrap:f coroutine.resume:?? coroutine.yield:? coroutine.status:? collectgarbage:s os.clock: \
    redis.pcall:c redis.call:c redis.pcall:??? redis.setresp:i redis.error_reply:s redis.status_reply:s redis.sha1hex:? \
    redis.acl_check_cmd:c redis.set_repl:n walk:t walk:t walk:t";

const NUMBERS: &str = "0 1 2 3 -1 -2 0.5 31 32 255 7999 8001 2^31-1 2^31 -2^31 2^32 2^53 2^63 -2^63 1e308 1/0 -1/0 0/0";
const TEXT: &str = r"a b ab 12 %d %s %q %5.2f %c %99d %1 %0 %2 % \000 \255 \27Lua \n return 0x1f";
const PATTERN: &str =
    r"a b . %a %d %s %z ( ) () [ ] [^a] [a-z] * + - ? ^ $ % %1 %b() %b %f[a] %f \000";
const JSON: &str =
    r#"{ } [ ] , : \"a\" \" \\u00e9 \\ud83d \\ude00 \\u \\ 1 -1e999 0x1 nan null true"#;
const FORMAT: &str = "< > ! !4 !3 b B h H i i0 i3 i32 I8 l T f d s c c0 c3 c2147483647 x 9";
const MESSAGE_PACK: &str =
    r"\001 \129 \145 \146 \161a \192 \195 \196 \202 \203 \207 \217 \219 \220 \221 \223 \255 \000";
const COMMANDS: &[&str] = &[
    "'SET', KEYS[1], @",
    "'GET', KEYS[1]",
    "'DEL', KEYS[1], KEYS[2]",
    "'HSET', KEYS[2], @, @",
    "'HGETALL', KEYS[2]",
    "'BF.ADD', KEYS[1], @",
    "'BF.INFO', KEYS[1]",
    "'ZADD', KEYS[1], 1, @",
    "'ZRANGE', KEYS[1], 0, -1, 'WITHSCORES'",
];
/// `@` stands for any value.
const OBJECTS: &[&str] = &[
    "{}",
    "{@, @}",
    "{err = @}",
    "{map = @}",
    "{set = @}",
    "{double = @, big_number = @}",
    "{verbatim_string = {format = @, string = @}}",
    "{__index = function(_, key) return key end, __tostring = function() return 'named' end}",
    "nest(20, 1)",
    "nest(1100, 'map')",
    "KEYS",
    "ARGV",
    "string",
    "redis",
];
const CALLBACKS: &[&str] = &[
    "function() end",
    "function() return true end",
    "function(a, b) return tostring(a) < tostring(b) end",
    "function(a) v[1][a or 1] = {} return nil end",
    "function() error(v[2]) end",
    "function() return coroutine.yield(1) end",
    "type",
    "string.len",
    "cjson.encode",
    "redis.call",
];

fn pick<'a>(rng: &mut Rng, choices: &[&'a str]) -> &'a str {
    choices[rng.below(choices.len())]
}

fn word<'a>(rng: &mut Rng, words: &'a str) -> &'a str {
    pick(rng, &words.split_whitespace().collect::<Vec<_>>())
}

/// A string literal of such pieces, which is sometimes long.
fn literal(rng: &mut Rng, pieces: &str) -> String {
    let text: String = (0..rng.below(7)).map(|_| word(rng, pieces)).collect();

    match rng.below(12) {
        0 => format!("string.rep('{text}', {})", word(rng, "40 250 1100")),
        _ => format!("'{text}'"),
    }
}

fn filled(rng: &mut Rng, templates: &[&str]) -> String {
    let mut parts = pick(rng, templates).split('@');
    let first = parts.next().unwrap_or_default().to_string();
    parts.fold(first, |text, part| text + &argument(rng, '?') + part)
}

fn argument(rng: &mut Rng, kind: char) -> String {
    match kind {
        'n' => word(rng, NUMBERS).into(),
        // Larger ones only exhaust the instructions.
        'i' => word(rng, "-1 0 1 2 3 3 9").into(),
        's' => literal(rng, TEXT),
        'p' => literal(rng, PATTERN),
        'j' => literal(rng, JSON),
        'o' => literal(rng, FORMAT),
        'm' => literal(rng, MESSAGE_PACK),
        'c' => filled(rng, COMMANDS),
        'f' => pick(rng, CALLBACKS).into(),
        't' if rng.below(3) == 0 => filled(rng, OBJECTS),
        't' => format!("v[{}]", 1 + rng.below(5)),
        _ => match rng.below(8) {
            0 => word(rng, "nil true false cjson.null coroutine.create(v[8])").into(),
            1 | 2 => format!("v[{}]", 6 + rng.below(9)),
            other => argument(rng, ['n', 's', 't', 't', 'f'][other - 3]),
        },
    }
}

fn call(rng: &mut Rng) -> String {
    let (function, kinds) = word(rng, FUNCTIONS).split_once(':').unwrap();
    let mut words = vec![function.to_string()];
    for kind in kinds.chars() {
        match rng.below(12) {
            0 => break,
            1 => words.push(argument(rng, '?')),
            _ => words.push(argument(rng, kind)),
        }
    }
    match rng.below(40) {
        0 => format!("deep, {}, {}", word(rng, "1 90 195 201"), words.join(", ")),
        _ => words.join(", "),
    }
}

fn statement(rng: &mut Rng) -> String {
    let (table, slot) = (1 + rng.below(5), 9 + rng.below(6));
    match rng.below(400) {
        0 => "show(pcall(string.gsub, string.rep('y', 9000) .. 1, '%d', collect))".into(),
        1..=60 => {
            let (count, key) = (1 + rng.below(12), argument(rng, '?'));
            format!("for i = 1, {count} do pcall(rawset, v[{table}], {key}, i) end")
        }
        // Which keys have been deleted decides when a table is resized, and so its length.
        61..=80 => format!(
            "for k in pairs(v[{table}]) do if math.random(3) == 1 then v[{table}][k] = nil end end"
        ),
        81..=100 => format!("show(pcall(v[{slot}], {}))", argument(rng, '?')),
        _ => format!("v[{slot}] = show(pcall({}))", call(rng)),
    }
}

pub fn script(rng: &mut Rng) -> String {
    let statements: Vec<String> = (0..5 + rng.below(40)).map(|_| statement(rng)).collect();
    let (statements, result) = (statements.join("\n"), argument(rng, '?'));
    format!("{PROLOGUE}{statements}\nfor i = 1, 5 do show(pcall(walk, v[i])) end\nreturn {{log, {result}}}")
}
