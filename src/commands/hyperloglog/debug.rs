//! PFDEBUG, which inspects a HyperLogLog, and PFSELFTEST.

use ringfort_protocol::Reply;
use ringfort_store::Keyspace;

use super::super::{Call, CommandError, CommandResult, Host};
use super::estimate::RegisterCounts;
use super::registers::{self, Registers, REGISTERS};
use super::sparse::{self, RunPlace};

/// Runs as a write, as in Redis: some of its subcommands change the encoding.
pub fn pfdebug(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let key = call.arg(2);
    let Some(string) = keyspace.peek_str(key, call.now)? else {
        return Err(CommandError::new("ERR The specified key does not exist"));
    };
    let (is_dense, runs) = string.with_bytes(|bytes| {
        registers::check(bytes)?;
        let is_dense = registers::is_dense(bytes);
        let wants_runs = call.is_word(1, "DECODE") && !is_dense;
        let runs = wants_runs.then(|| sparse::describe(bytes)).transpose()?;
        Ok::<_, CommandError>((is_dense, runs))
    })?;
    match () {
        () if call.is_word(1, "DECODE") => match runs {
            Some(runs) => reply.bulk(runs.as_bytes()),
            None => return Err(CommandError::new("ERR HLL encoding is not sparse")),
        },
        () if call.is_word(1, "ENCODING") => {
            reply.simple(if is_dense { "dense" } else { "sparse" });
        }
        () if call.is_word(1, "TODENSE") => {
            if !is_dense {
                keyspace
                    .edit_str(key, call.now, |bytes| registers::make_dense(bytes.as_vec()))??;
            }
            reply.int(i64::from(!is_dense));
        }
        () if call.is_word(1, "GETREG") => {
            let registers = keyspace.edit_str(key, call.now, |bytes| {
                registers::make_dense(bytes.as_vec())?;
                read(bytes)
            })??;
            reply.array(REGISTERS);
            registers
                .iter()
                .for_each(|value| reply.int(i64::from(*value)));
        }
        () => {
            let name = String::from_utf8_lossy(call.arg(1));
            return Err(CommandError::new(format!(
                "ERR Unknown PFDEBUG subcommand '{name}'"
            )));
        }
    }
    Ok(())
}

/// The number of elements that PFSELFTEST adds, which takes a few milliseconds.
const TESTED_ELEMENTS: u32 = 20_000;

pub fn pfselftest(_: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    match test_registers() {
        Ok(()) => reply.ok(),
        Err(what) => return Err(CommandError::new(format!("TESTFAILED {what}"))),
    }
    Ok(())
}

/// Checks that both encodings hold the same registers, and that estimates are within the expected error.
fn test_registers() -> Result<(), String> {
    let failed = |_: CommandError| "the registers make no sense".to_string();
    let (mut runs, mut dense) = (registers::empty(), registers::empty());
    registers::make_dense(&mut dense).map_err(failed)?;
    for number in 1..=TESTED_ELEMENTS {
        let (register, value) = registers::place_of(&number.to_le_bytes());
        for bytes in [&mut runs, &mut dense] {
            // The sparse encoding fits in this for the first elements, and then becomes dense.
            let runs_max = 4096;
            registers::raise(
                &mut bytes.into(),
                register,
                value,
                runs_max,
                &mut RunPlace::first(),
            )
            .map_err(failed)?;
        }
        if number.is_power_of_two() || number == TESTED_ELEMENTS {
            let (a, b) = (read(&runs).map_err(failed)?, read(&dense).map_err(failed)?);
            if a != b {
                return Err(format!("the encodings differ after {number} elements"));
            }
            let mut counts = RegisterCounts::new();
            a.iter().for_each(|value| counts.add(*value, 1));
            let error = counts.estimate().abs_diff(number.into());
            // Six times the standard error of 0.81 %, plus slack for collisions among few elements.
            if error as f64 > f64::from(number) * 0.05 + 2.0 {
                return Err(format!(
                    "{number} elements are taken for {error} more or less"
                ));
            }
        }
    }
    Ok(())
}

fn read(bytes: &[u8]) -> Result<Box<Registers>, CommandError> {
    let mut all = Box::new([0; REGISTERS]);
    registers::merge(&mut all, bytes)?;
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_self_test_passes() {
        assert_eq!(test_registers(), Ok(()));
    }
}
