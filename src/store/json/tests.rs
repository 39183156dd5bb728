//! Compares documents with a plain tree under random changes, and checks parsing and memory use.

use super::*;
use crate::Rng;

fn json(text: &str) -> Json {
    Json::parse(text.as_bytes()).expect(text).value
}

fn text_of(value: JsonRef<'_>) -> String {
    String::from_utf8(value.to_text().into_owned()).unwrap()
}

fn location(steps: &[Step<'_>]) -> Location {
    (steps.iter()).fold(Location::default(), |location, step| location.child(*step))
}

#[derive(Clone)]
enum Model {
    Scalar(String),
    Array(Vec<Model>),
    Object(Vec<(String, Model)>),
}

impl Model {
    /// A value of about `size` scalars.
    fn random(rng: &mut Rng, size: usize) -> Self {
        if size <= 1 {
            return Model::Scalar(match rng.below(60) {
                0 => format!("\"{}\"", "]\\\"\\n".repeat(rng.below(500))),
                1..=20 => format!("\"s,{}}}\\\\\"", rng.below(1000)),
                21..=25 => ["null", "true", "-1.5e-7"][rng.below(3)].to_string(),
                _ => rng.below(100_000).to_string(),
            });
        }
        let len = [rng.below(4), rng.below(size + 1)][rng.below(2)];
        let is_array = rng.below(2) == 0;
        let children = (0..len).map(|_| Self::random(rng, size / (len + 1)));
        match is_array {
            true => Model::Array(children.collect()),
            false => Model::Object((0..).map(key).zip(children).collect()),
        }
    }

    fn text(&self) -> String {
        match self {
            Model::Scalar(text) => text.clone(),
            Model::Array(all) => {
                format!("[{}]", Vec::from_iter(all.iter().map(Self::text)).join(","))
            }
            Model::Object(all) => {
                let member = |(key, value): &(String, Model)| format!("\"{key}\":{}", value.text());
                format!("{{{}}}", Vec::from_iter(all.iter().map(member)).join(","))
            }
        }
    }

    /// Makes a random change somewhere in this container, which is at `at`.
    fn change(&mut self, rng: &mut Rng, grows: bool, at: &mut Location) -> Change {
        let size = [1, 1, 1, 1, 1, 8, 8, 200][rng.below(8)];
        let (new, descends) = (Model::random(rng, size), rng.below(3) == 0);
        let is_container = |it: &Model| !matches!(it, Model::Scalar(_));
        match self {
            Model::Scalar(_) => unreachable!(),
            Model::Array(all) => {
                let index = [0, all.len(), rng.below(all.len() + 1)][rng.below(3)];
                if let Some(child) = all.get_mut(index).filter(|it| descends && is_container(it)) {
                    at.push(Step::Index(index));
                    return child.change(rng, grows, at);
                }
                let spread = if grows { 2 } else { all.len() / 4 + 2 };
                let range = index..all.len().min(index + rng.below(spread));
                let count = rng.below(if grows { 4 } else { 2 });
                let values = vec![json(&new.text()); count];
                all.splice(range.clone(), vec![new; count]);
                Change::Splice(range, values.into())
            }
            Model::Object(all) => {
                let is_new = all.is_empty() || rng.below(10) < if grows { 6 } else { 1 };
                let name = match is_new {
                    true => key(rng.below(5000)),
                    false => all[rng.below(all.len())].0.clone(),
                };
                at.push(Step::Key(name.as_bytes()));
                let set = Change::Set(json(&new.text()));
                match all.iter().position(|it| it.0 == name) {
                    None => all.push((name, new)),
                    Some(it) if descends && is_container(&all[it].1) => {
                        return all[it].1.change(rng, grows, at);
                    }
                    Some(it) if rng.below(10) < if grows { 3 } else { 9 } => {
                        all.remove(it);
                        return Change::Remove;
                    }
                    Some(it) => all[it].1 = new,
                }
                set
            }
        }
    }

    fn assert_found_in(&self, value: JsonRef<'_>) {
        let children: Vec<(Step, &Model)> = match self {
            Model::Scalar(text) => return assert_eq!(*text, text_of(value)),
            Model::Array(all) => (0..).map(Step::Index).zip(all).collect(),
            Model::Object(all) => {
                (all.iter().map(|it| (Step::Key(it.0.as_bytes()), &it.1))).collect()
            }
        };
        assert_eq!(value.member_count(), Some(children.len()));
        assert!((value.members().map(|it| it.0)).eq(children.iter().map(|it| it.0)));
        assert!(value.get(Step::Key(b"missing")).is_none());
        assert!(value.get(Step::Index(children.len())).is_none());
        for (step, child) in children {
            child.assert_found_in(value.get(step).unwrap());
        }
    }
}

fn key(number: usize) -> String {
    match number {
        0 => String::new(),
        7 => "long".repeat(300),
        _ => format!("k\\\"{number}"),
    }
}

#[test]
fn random_changes_match_a_plain_tree_and_leave_clones_alone() {
    for seed in 0..6 {
        let mut rng = Rng::new(seed);
        let mut model =
            [Model::Array(Vec::new()), Model::Object(Vec::new())][seed as usize % 2].clone();
        let (mut document, mut clones) = (json(&model.text()), Vec::new());
        for round in 0..1500 {
            let mut at = Location::default();
            let change = model.change(&mut rng, round < 600, &mut at);
            document.apply(&at, &change);
            if round % 100 == 0 || !(30..=1480).contains(&round) {
                let text = model.text();
                assert_eq!(text_of(document.root()), text, "seed {seed}, round {round}");
                assert_eq!(document.root().text_len(), text.len(), "seed {seed}");
                clones.push((document.clone(), text));
            }
            if round % 500 == 100 {
                model.assert_found_in(document.root());
            }
            // As after a restart, which builds another layout.
            if round == 400 && seed >= 3 {
                document = json(&model.text());
            }
        }
        for (clone, text) in clones {
            assert_eq!(text_of(clone.root()), text, "seed {seed}");
        }
    }
}

#[test]
fn text_is_made_canonical() {
    for (given, canonical) in [
        (
            " [ 1 ,\t{ \"a\" :\r\nnull } , [ ] ] ",
            r#"[1,{"a":null},[]]"#,
        ),
        (
            r#""\u00e9\/\u000A\u001f\ud83d\ude00\u0022""#,
            r#""é/\n\u001f😀\"""#,
        ),
        ("[-0,1.50,1E2,1e-7,1e20,0]", "[-0.0,1.5,100.0,1e-7,1e20,0]"),
        ("18446744073709551615", "18446744073709551615"),
        ("18446744073709551616", "1.8446744073709552e19"),
        ("-9223372036854775808", "-9223372036854775808"),
        (
            r#"{"a":1,"b":{"c":1,"c":2},"\u0061":3}"#,
            r#"{"a":3,"b":{"c":2}}"#,
        ),
    ] {
        assert_eq!(text_of(json(given).root()), canonical);
    }
    let members = (0..40).map(|number| format!("\"{}\":{number}", (39 - number) % 20));
    let many = json(&format!("{{{}}}", Vec::from_iter(members).join(",")));
    assert!(text_of(many.root()).starts_with(r#"{"19":20,"18":21,"#) && many.len() == 20);
}

#[test]
fn bad_text_is_refused_with_its_position() {
    let deep = "[".repeat(100_000);
    for (text, message) in [
        (&b""[..], "EOF while parsing a value at line 1 column 0"),
        (b"hello", "expected value at line 1 column 1"),
        (b"{a:1}", "key must be a string at line 1 column 2"),
        (b"[1,\n2,]", "trailing comma at line 2 column 3"),
        (b"1 2", "trailing characters at line 1 column 3"),
        (b"01", "invalid number at line 1 column 2"),
        (b"1e999", "number out of range at line 1 column 5"),
        (b"\"\xff\"", "invalid unicode code point at line 1 column 2"),
        (
            br#""\udc00""#,
            "lone leading surrogate in hex escape at line 1 column 7",
        ),
        (
            deep.as_bytes(),
            "recursion limit exceeded at line 1 column 129",
        ),
    ] {
        assert_eq!(Json::parse(text).unwrap_err().to_string(), message);
    }
    let deepest = format!(
        "{}\"{}\"{}",
        &deep[..128],
        "x".repeat(2000),
        "]".repeat(128)
    );
    assert_eq!(Json::parse(deepest.as_bytes()).unwrap().depth, DEPTH_MAX);
}

#[test]
fn damaged_text_is_accepted_exactly_when_serde_json_accepts_it() {
    const BYTES: &[u8] = b"{}[]\",:\\u0d8.-+eE 1tn\n\xc3";
    for seed in 0..3000 {
        let mut rng = Rng::new(seed);
        let mut text = Model::random(&mut rng, 6).text().into_bytes();
        for _ in 0..rng.below(3) {
            let at = rng.below(text.len() + 1);
            let range = at..text.len().min(at + rng.below(2));
            text.splice(
                range,
                (0..rng.below(3)).map(|_| BYTES[rng.below(BYTES.len())]),
            );
        }
        let read = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).ok();
        let ours = Json::parse(&text).ok().map(|it| it.value);
        assert_eq!(ours.is_some(), read(&text).is_some(), "seed {seed}");
        if let Some(ours) = ours {
            let canonical = text_of(ours.root());
            assert_eq!(text_of(json(&canonical).root()), canonical, "seed {seed}");
            // Its float parser may differ in the last digit.
            if !canonical.contains(['.', 'e']) {
                assert_eq!(read(canonical.as_bytes()), read(&text), "seed {seed}");
            }
        }
    }
}

#[test]
fn escaping_round_trips() {
    let all: Vec<u8> = (0..128).collect();
    assert_eq!(unescape(&escape(&all)), all);
}

#[test]
fn equality_ignores_the_order_of_keys() {
    let equals = |a: &str, b: &str| json(a).root().equals(json(b).root());
    assert!(equals(r#"{"a":[1,{}],"b":2}"#, r#"{"b":2,"a":[1,{}]}"#));
    assert!(
        !equals(r#"{"a":1}"#, r#"{"b":1}"#) && !equals("[1,2]", "[123]") && !equals("1", "1.0")
    );
}

#[test]
fn memory_stays_near_the_size_of_the_text() {
    let record = |n: usize| format!(r#"{{"id":{n},"name":"user {n}","tags":["a","b"],"ok":true}}"#);
    let (mut array, mut object) = (json("[]"), json("{}"));
    let assert_compact = |document: &Json| {
        let (heap, text) = (document.heap_bytes(), document.root().text_len());
        assert!(
            heap >= text && heap * 2 <= text * 3,
            "{heap} bytes for {text}"
        );
    };
    for number in 0..4000 {
        let at = number / 2;
        let new = Change::Splice(at..at, [json(&record(number))].into());
        array.apply(&location(&[]), &new);
        let key = format!("session:{number}");
        let new = Change::Set(json("\"2024-01-01\""));
        object.apply(&location(&[Step::Key(key.as_bytes())]), &new);
    }
    for document in [&array, &object] {
        assert_compact(document);
        assert_compact(&json(&text_of(document.root())));
    }
    for index in (0..4000).rev().filter(|index| index % 10 != 0) {
        array.apply(&location(&[Step::Index(index)]), &Change::Remove);
    }
    assert_compact(&array);
}

#[test]
fn a_flat_object_of_any_size_takes_at_most_half_more_than_its_text() {
    for count in (20..600).step_by(7) {
        let members: Vec<_> = (0..count)
            .map(|n| format!(r#""field:{n}":1000000"#))
            .collect();
        let text = format!("{{{}}}", members.join(","));
        let heap = json(&text).heap_bytes();
        assert!(heap * 100 <= text.len() * 147, "{heap} for {}", text.len());
    }
}

#[test]
fn an_object_used_as_a_queue_does_not_grow() {
    let mut object = json("{}");
    let at = |number: usize| location(&[Step::Key(format!("key{number}").as_bytes())]);
    for number in 0..5000 {
        object.apply(&at(number), &Change::Set(Json::default()));
        if let Some(oldest) = number.checked_sub(200) {
            object.apply(&at(oldest), &Change::Remove);
        }
    }
    assert!(object.len() == 200 && object.heap_bytes() < 8000);
    assert!(object.root().get(Step::Key(b"key4800")).is_some());
}
