//! The flags of `notify-keyspace-events`, as a bit set.

/// By bit. Nodes exchange these bits, so a new letter goes at the end.
const LETTERS: &str = "g$lshzxetdnKEma";
/// The order in which Redis shows them.
const SHOWN: &str = "g$lshzxetdanKEm";
/// What `A` stands for: the first ten letters, and arrays.
const ALL: u32 = ((1 << 10) - 1) | event_kind(b'a');

/// The bit of a kind of event, or of a place where events are published (`K`, `E`).
///
/// # Panics
/// When the letter stands for none; constants find that out when they are compiled.
pub const fn event_kind(letter: u8) -> u32 {
    let letters = LETTERS.as_bytes();
    let mut at = 0;
    while letters[at] != letter {
        at += 1;
    }
    1 << at
}

/// Reads the letters. `Err` is the reason in Redis' words.
pub fn parse_events(text: &str) -> Result<u32, String> {
    let mut events = 0;
    for letter in text.chars() {
        events |= match LETTERS.find(letter) {
            Some(at) => 1 << at,
            None if letter == 'A' => ALL,
            None => return Err("Invalid event class character. Use 'Ag$lshzxeKEtmdna'.".into()),
        };
    }
    Ok(events)
}

/// The letter of each of them.
pub fn event_letters(events: u32) -> String {
    let wanted = SHOWN.bytes().filter(|it| events & event_kind(*it) != 0);
    wanted.map(char::from).collect()
}

/// As few letters as can be, as Redis shows them: beside `A` it leaves out `n`.
pub fn format_events(events: u32) -> String {
    match events & ALL == ALL {
        true => format!("A{}", event_letters(events & !(ALL | event_kind(b'n')))),
        false => event_letters(events),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_come_back_in_order_and_as_few_as_can_be() {
        for (text, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("mxEg", "gxEm"),
            ("adtexzhsl$g", "A"),
            ("Kna", "anK"),
            ("nlEm", "lnEm"),
            ("An", "A"),
        ] {
            assert_eq!(parse_events(text).map(format_events).as_deref(), Ok(shown));
        }
        assert_eq!(event_letters(parse_events("AnK").unwrap()).len(), 13);
        assert!(parse_events("Kq").unwrap_err().contains("Invalid event"));
    }
}
