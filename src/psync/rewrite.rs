//! Parses and writes the commands of a stream, and removes the memcached flags for readers other than ringfort.

use ringfort_protocol::{Args, Parsed, ParserLimits, Proto, Reply, RequestParser};

/// The node generated these commands, so no limit applies.
const NO_LIMITS: ParserLimits = ParserLimits {
    multibulk_args_max: i64::MAX,
    bulk_bytes_max: i64::MAX,
    authenticated: true,
};

/// Replaces each RF.KEEP with a SET. `None` if there is none.
pub fn without_flags(commands: &[u8]) -> Option<Vec<u8>> {
    memchr::memmem::find(commands, b"\r\nRF.KEEP\r\n")?;
    let mut out = Vec::with_capacity(commands.len());
    let rewritten = for_each_command::<()>(commands, |args| {
        match args.from(0).collect::<Vec<_>>()[..] {
            [b"RF.KEEP", key, value, _, b"0", _] => put(&mut out, &[b"SET", key, value]),
            [b"RF.KEEP", key, value, _, at, _] => put(&mut out, &[b"SET", key, value, b"PXAT", at]),
            ref words => put(&mut out, words),
        }
        Ok(())
    });
    rewritten.ok().map(|()| out)
}

/// Visits the commands until `visit` fails.
pub fn for_each_command<E>(
    commands: &[u8],
    mut visit: impl FnMut(Args<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut bytes = commands.to_vec();
    let mut at = 0;
    let mut parser = RequestParser::new(NO_LIMITS);
    while at < bytes.len() {
        let mut spans = Vec::new();
        let Parsed::Command { consumed } = parser.parse(&mut bytes[at..], &mut spans) else {
            break;
        };
        visit(Args::new(&bytes[at..at + consumed], &spans))?;
        at += consumed;
    }
    Ok(())
}

/// Appends a command in RESP.
pub fn put(out: &mut Vec<u8>, words: &[&[u8]]) {
    let mut out = Reply::new(out, Proto::Resp2);
    out.array(words.len());
    words.iter().for_each(|word| out.bulk(word));
}
