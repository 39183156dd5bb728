//! Requests, whole and in pieces.

use proptest::prelude::*;

use super::*;

fn parser() -> ItemParser {
    ItemParser {
        value_bytes_max: 100,
        ..ItemParser::default()
    }
}

/// The requests in `input`, as far as they are whole, and what is left.
fn all(input: &[u8]) -> (Vec<String>, usize) {
    let (mut parser, mut at, mut found) = (parser(), 0, Vec::new());
    while at < input.len() {
        match parser.parse(&input[at..]) {
            ParsedItem::Request { request, consumed } => {
                found.push(match request {
                    ItemRequest::Say { text, is_quiet } => {
                        format!("{text}{}", if is_quiet { " (quiet)" } else { "" })
                    }
                    ItemRequest::Get { keys, .. } => format!("get {}", keys.count),
                    ItemRequest::Store(store) => {
                        format!("{:?} {}", store.mode, String::from_utf8_lossy(store.value))
                    }
                    other => format!("{other:?}")
                        .split([' ', '('])
                        .next()
                        .unwrap_or_default()
                        .into(),
                });
                at += consumed;
            }
            ParsedItem::Skipped { consumed } => at += consumed,
            ParsedItem::Incomplete => break,
            ParsedItem::Binary { .. } => unreachable!("no text begins with its magic byte"),
        }
    }
    (found, input.len() - at)
}

#[test]
fn requests_come_one_after_the_other() {
    let input = b"get a\r\nget  a b \nset k 1 0 3\r\na\nb\r\ncas k 0 0 1 7 noreply\r\nx\r\ndelete k\r\nms k 2 T0\r\nhi\r\nincr k 1\r\nquit\r\nget a";
    let (found, left) = all(input);
    let wanted = [
        "get 1", "get 2", "Set a\nb", "Set x", "Delete", "Meta", "Count", "Quit",
    ];
    assert_eq!((found, left), (wanted.map(String::from).to_vec(), 5));
}

#[test]
fn a_string_that_is_too_long_is_passed_over() {
    let value = "x".repeat(101);
    let (found, left) = all(format!("set k 0 0 101\r\n{value}\r\nget a\r\n").as_bytes());
    assert_eq!(
        (found, left),
        (vec!["TooLarge".to_string(), "get 1".into()], 0)
    );
}

#[test]
fn a_line_without_end_is_given_up_and_a_long_list_of_keys_is_not() {
    assert_eq!(all(&[b'x'; 2048]), (vec![], 2048));
    assert_eq!(all(&[b'x'; 2049]), (vec!["Hopeless".into()], 0));
    let keys = [&b"get "[..], &b"key ".repeat(10_000)].concat();
    assert_eq!(all(&keys), (vec![], keys.len()));
    assert_eq!(
        all(&[&keys[..], b"\r\n"].concat()),
        (vec!["get 10000".into()], 0)
    );
}

#[test]
fn mistakes_are_told_in_the_words_of_memcached() {
    for (line, said) in [
        ("get", "ERROR"),
        ("set a 0 0", "ERROR"),
        ("set a 0 0 -1", BAD_LINE),
        ("GET a", "ERROR"),
        ("delete a 5", BAD_DELETE),
        ("flush_all x", BAD_EXPTIME),
        ("lru_crawler metadump 2,3", "END"),
        ("mg a v v", "CLIENT_ERROR duplicate flag"),
        ("mg a Z", "CLIENT_ERROR invalid flag"),
        ("mg a Tx", "CLIENT_ERROR bad token in command line format"),
        ("mg ? b", "CLIENT_ERROR error decoding key"),
        ("ma a MX", "CLIENT_ERROR invalid mode for ma M token"),
    ] {
        let (found, left) = all(format!("{line}\r\n").as_bytes());
        assert_eq!((found, left), (vec![said.to_string()], 0), "{line}");
    }
}

proptest! {
    /// No bytes from a socket make the process panic (invariant 11), and however they are cut the requests are the same.
    #[test]
    fn any_bytes_are_read_the_same_in_pieces(
        words in proptest::collection::vec("(get|set|cas|ms|mg|md|ma|me|gat|incr|0|1|3|-1|a|b|c1|T3|MA|\r\n|\n| |  |noreply|[a-z]{3}\r\n|.)", 0..60),
        cut in any::<prop::sample::Index>(),
    ) {
        let input = words.join(" ").into_bytes();
        let (whole, _) = all(&input);
        let cut = cut.index(input.len() + 1);
        let (first, _) = all(&input[..cut]);
        prop_assert!(whole.starts_with(&first) || first.last().is_some_and(|last| last == "TooLarge"));
    }
}
