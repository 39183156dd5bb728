//! DEBUG OBJECT: how a value is stored.

use ringfort_protocol::Reply;
use ringfort_store::{rdb, Keyspace, ValueRef};

use super::super::super::element::expect_values;
use super::super::super::{Call, CommandError, CommandResult};

/// The framing bytes of a DUMP payload: the type before the value, and the version and checksum after it.
const DUMP_FRAME_BYTES: usize = 1 + 2 + 8;

pub fn object(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() > 4 || call.len() == 4 && !call.is_word(3, "FAST") {
        return Err(CommandError::new(
            crate::framework::registry::subcommand_syntax(&call.args),
        ));
    }
    let (key, now) = (call.arg(2), call.now);
    let (Some(value), Some(encoding), Some(access)) = (
        keyspace.peek(key, now),
        keyspace.encoding(key, now),
        keyspace.access_of(key, now),
    ) else {
        return Err(CommandError::NoSuchKey);
    };
    let mut text = format!("Value at:0x0 refcount:1 encoding:{encoding}");
    // FAST omits the field that is expensive for large values.
    if call.len() == 3 {
        expect_values(reply, std::iter::once(value))?;
        let bytes = rdb::dump(value, false)
            .len()
            .saturating_sub(DUMP_FRAME_BYTES);
        text.push_str(&format!(" serializedlength:{bytes}"));
    }
    let idle = access.idle_seconds(now);
    // As in Redis: the second of the last use, in 24 bits.
    let lru = (now.0 / 1000).saturating_sub(idle) & 0xff_ffff;
    text.push_str(&format!(" lru:{lru} lru_seconds_idle:{idle}"));
    if let (ValueRef::List(list), "quicklist") = (value, encoding) {
        let nodes = list.nodes().count();
        let mean = list.len() as f64 / nodes.max(1) as f64;
        let limit = keyspace.limits().list_max_listpack_size;
        text.push_str(&format!(
            " ql_nodes:{nodes} ql_avg_node:{mean:.2} ql_listpack_max:{limit} ql_compressed:0 ql_uncompressed_size:{}",
            list.heap_bytes()
        ));
    }
    reply.simple(&text);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::super::super::testing::TestGroup;

    #[test]
    fn a_value_tells_its_encoding_and_length() {
        let mut group = TestGroup::new();
        group.run("SET a b");
        group.run("SET n 12");
        group.advance(3_000);
        let reply = group.run("DEBUG OBJECT a");
        assert!(
            reply.starts_with("+Value at:0x0 refcount:1 encoding:embstr serializedlength:2 lru:")
        );
        assert!(reply.ends_with("lru_seconds_idle:3"), "{reply}");
        assert!(group
            .run("DEBUG OBJECT n FAST")
            .contains("encoding:int lru:"));
    }

    #[test]
    fn what_is_not_there_is_an_error() {
        let mut group = TestGroup::new();
        assert_eq!(group.run("DEBUG OBJECT a"), "-ERR no such key");
        assert_eq!(
            group.run("DEBUG OBJECT a b"),
            "-ERR unknown subcommand or wrong number of arguments for 'OBJECT'. Try DEBUG HELP."
        );
    }
}
