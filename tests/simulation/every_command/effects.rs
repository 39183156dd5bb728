//! Reads `effects.txt`: the commands that change something other than keys, and how to see whether they have run.

use std::sync::OnceLock;

use ringfort::commands::scripting::sha1_hex;
use ringfort::store::rdb::dump_functions;

use crate::migration_target::ADDRESS;

/// The first word of a line. The file explains them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Helper,
    Wait,
    Setup,
    Queue,
    Other,
    Timed,
    Heard,
    Target,
    Own,
    Node,
    Undo,
}

/// When a reply must match its pattern.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// With these two, it must not match otherwise.
    Committed,
    Aborted,
    AtLeastCommitted,
    Always,
}

pub struct Line {
    verb: Verb,
    pub command: &'static str,
    pub when: When,
    pub pattern: &'static str,
}

pub struct Effect {
    /// Its position in the file.
    pub number: usize,
    /// A transaction has at most one effect of a topic.
    pub topic: &'static str,
    pub disturbs_others: bool,
    lines: Vec<Line>,
}

pub fn all() -> &'static [Effect] {
    static ALL: OnceLock<Vec<Effect>> = OnceLock::new();
    ALL.get_or_init(|| {
        let blocks = include_str!("effects.txt").split("\n\n");
        let blocks = blocks.map(|it| Vec::from_iter(it.lines().filter(|it| !it.starts_with('#'))));
        let blocks = blocks.filter(|it| !it.is_empty()).enumerate();
        blocks
            .map(|(number, lines)| Effect::parse(number, &lines))
            .collect()
    })
}

impl Effect {
    pub fn lines(&self, verb: Verb) -> impl Iterator<Item = &Line> {
        self.lines.iter().filter(move |it| it.verb == verb)
    }

    pub fn has_helper(&self) -> bool {
        self.lines(Verb::Helper).next().is_some()
    }

    /// Whether it has keys or indexes in other databases than the model's.
    pub fn selects(&self) -> bool {
        self.lines(Verb::Queue)
            .any(|it| it.command.starts_with("SELECT"))
    }

    /// The words of a command or a pattern, with the values that its variables have in a round.
    pub fn fill_in(&self, text: &str, round: u64, id: &str) -> Vec<Vec<u8>> {
        let name = format!("round{round}x{}_", self.number);
        let script = format!("return '{name}'");
        let library = format!(
            "#!lua name={name}\nredis.register_function{{function_name='{name}', callback=function() {script} end, flags={{'no-writes'}}}}"
        );
        let fill_in = |word| match word {
            "$ID" => id.into(),
            "$FIELD" => b"@n".into(),
            "$HOST" => ADDRESS.ip().to_string().into(),
            "$PORT" => ADDRESS.port().to_string().into(),
            "$SCRIPT" => script.as_bytes().into(),
            "$SHA" => sha1_hex(script.as_bytes()).into(),
            "$LIBRARY" => library.as_bytes().into(),
            "$DUMP" => dump_functions([library.as_bytes()]),
            _ => word
                .replace('@', &name)
                .replace("$ROUND", &round.to_string())
                .into(),
        };
        text.split(' ').map(fill_in).collect()
    }

    fn parse(number: usize, lines: &[&'static str]) -> Self {
        let head = Vec::from_iter(lines[0].split(", "));
        Self {
            number,
            topic: head[0],
            disturbs_others: head.contains(&"alone"),
            lines: lines[1..].iter().map(|it| Line::parse(it)).collect(),
        }
    }
}

impl Line {
    fn parse(line: &'static str) -> Self {
        let (verb, rest) = line.trim_start().split_once(' ').expect("a verb");
        let verb = match verb {
            "helper" => Verb::Helper,
            "wait" => Verb::Wait,
            "setup" => Verb::Setup,
            "queue" => Verb::Queue,
            "other" => Verb::Other,
            "timed" => Verb::Timed,
            "heard" => Verb::Heard,
            "target" => Verb::Target,
            "own" => Verb::Own,
            "node" => Verb::Node,
            "undo" => Verb::Undo,
            _ => panic!("unknown verb in {line:?}"),
        };
        let arrows = [
            ("-> ", When::Committed),
            ("-/> ", When::Aborted),
            ("~> ", When::AtLeastCommitted),
            ("=> ", When::Always),
        ];
        let split = |(arrow, when)| Some((rest.split_once(arrow)?, when));
        let split = arrows.into_iter().find_map(split);
        let ((command, pattern), when) = split.unwrap_or(((rest, "*"), When::Always));
        Self {
            verb,
            command: command.trim(),
            when,
            pattern,
        }
    }
}
