//! The model of a string key, against which histories are checked. It deliberately shares no code with the real
//! commands.

use super::linear::Model;
use std::rc::Rc;

/// A value: short, and shared between the states of the search.
pub type Text = Rc<str>;

/// A command on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterCommand {
    Get,
    Set(Text),
    Del,
    Incr,
    Append(Text),
    SetNx(Text),
    GetSet(Text),
    GetDel,
}

/// A command's reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterReply {
    Ok,
    Nil,
    Int(i64),
    Text(Text),
    /// The value is not an integer, or would overflow. Nothing changed.
    NotAnInteger,
}

/// A key: its value, or none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Register;

impl Model for Register {
    type State = Option<Text>;
    type Command = RegisterCommand;
    type Reply = RegisterReply;

    fn apply(
        &self,
        state: &Self::State,
        command: &RegisterCommand,
    ) -> (Self::State, RegisterReply) {
        let found = || {
            state
                .clone()
                .map_or(RegisterReply::Nil, RegisterReply::Text)
        };
        match command {
            RegisterCommand::Get => (state.clone(), found()),
            RegisterCommand::Set(value) => (Some(value.clone()), RegisterReply::Ok),
            RegisterCommand::Del => (None, RegisterReply::Int(i64::from(state.is_some()))),
            RegisterCommand::Incr => match increment(state.as_deref()) {
                Some(sum) => (Some(sum.to_string().into()), RegisterReply::Int(sum)),
                None => (state.clone(), RegisterReply::NotAnInteger),
            },
            RegisterCommand::Append(value) => {
                let longer: Text = [state.as_deref().unwrap_or_default(), value]
                    .concat()
                    .into();
                let length = longer.len() as i64;
                (Some(longer), RegisterReply::Int(length))
            }
            RegisterCommand::SetNx(value) => match state {
                Some(_) => (state.clone(), RegisterReply::Int(0)),
                None => (Some(value.clone()), RegisterReply::Int(1)),
            },
            RegisterCommand::GetSet(value) => (Some(value.clone()), found()),
            RegisterCommand::GetDel => (None, found()),
        }
    }

    fn changes_nothing(&self, command: &RegisterCommand) -> bool {
        matches!(command, RegisterCommand::Get)
    }
}

/// The value plus one, if the value is an integer in canonical decimal form.
fn increment(value: Option<&str>) -> Option<i64> {
    let number: i64 = match value {
        None => 0,
        Some(text) => text
            .parse()
            .ok()
            .filter(|number: &i64| number.to_string() == text)?,
    };
    number.checked_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_follow_each_other_as_in_redis() {
        let text = |value: &str| -> Text { value.into() };
        let steps = [
            (RegisterCommand::Get, RegisterReply::Nil),
            (RegisterCommand::SetNx(text("7")), RegisterReply::Int(1)),
            (RegisterCommand::SetNx(text("8")), RegisterReply::Int(0)),
            (RegisterCommand::Incr, RegisterReply::Int(8)),
            (RegisterCommand::Append(text("x")), RegisterReply::Int(2)),
            (RegisterCommand::Incr, RegisterReply::NotAnInteger),
            (
                RegisterCommand::GetSet(text("9223372036854775807")),
                RegisterReply::Text(text("8x")),
            ),
            (RegisterCommand::Incr, RegisterReply::NotAnInteger),
            (
                RegisterCommand::GetDel,
                RegisterReply::Text(text("9223372036854775807")),
            ),
            (RegisterCommand::Del, RegisterReply::Int(0)),
            (RegisterCommand::Incr, RegisterReply::Int(1)),
            (RegisterCommand::Set(text("07")), RegisterReply::Ok),
            (RegisterCommand::Incr, RegisterReply::NotAnInteger),
            (RegisterCommand::Del, RegisterReply::Int(1)),
        ];
        let mut state = None;
        for (number, (command, expected)) in steps.into_iter().enumerate() {
            let (next, reply) = Register.apply(&state, &command);
            assert_eq!(reply, expected, "step {number}");
            state = next;
        }
        assert_eq!(state, None);
    }
}
