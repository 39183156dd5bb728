//! What a workload asks a client to send.

use super::workloads::Call;

/// One command, the commands from MULTI to EXEC, or a pipeline. The last reply is the outcome.
pub(super) struct Request {
    pub commands: Vec<Vec<String>>,
    pub call: Call,
}

impl Request {
    /// `line`: the words of one command, separated by spaces.
    pub fn new(line: &str, call: Call) -> Self {
        let commands = vec![words(line)];
        Self { commands, call }
    }

    /// Whether it has no effect until its last byte has arrived.
    pub fn is_atomic(&self) -> bool {
        let end = self.commands.iter().position(|it| it[0] == "EXEC");
        self.commands.len() == 1
            || self.commands[0][0] == "MULTI" && end == Some(self.commands.len() - 1)
    }
}

impl std::fmt::Display for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lines: Vec<String> = self
            .commands
            .iter()
            .map(|it| format!("{:.160}", it.join(" ")))
            .collect();
        write!(f, "{:.600}", lines.join("; "))
    }
}

pub fn words(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}
