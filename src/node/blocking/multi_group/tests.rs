//! Checks the actions of [`MultiGroupWaits`] without a worker.

use super::*;

const NOTHING: &[u8] = b"*-1\r\n";

/// A BLPOP of keys in two groups, and its number.
fn begun(decides_alone: bool) -> (MultiGroupWaits, u64) {
    let mut waits = MultiGroupWaits::new(0, GroupMap::new(2).unwrap());
    let args = OwnedArgs::new(["BLPOP", "b", "a", "0"]);
    let invocation = Invocation::internal(args.as_args(), 0);
    let number = waits.begin(&invocation, ReplyTo::NOBODY, |_| decides_alone);
    (waits, number)
}

/// Drains the actions and formats them.
fn done(waits: &mut MultiGroupWaits) -> String {
    let actions = std::iter::from_fn(|| waits.take_action());
    let words = actions.map(|action| match action {
        MultiGroupAction::Run(..) => "run".into(),
        MultiGroupAction::RunLater(_) => "later".into(),
        MultiGroupAction::CheckPermission(..) => "check".into(),
        MultiGroupAction::ChangePart(group, PartChange::Enqueue(_)) => format!("enter {group}"),
        MultiGroupAction::ChangePart(group, PartChange::Keep(_)) => format!("stay {group}"),
        MultiGroupAction::ChangePart(group, PartChange::Remove(_)) => format!("leave {group}"),
        MultiGroupAction::ChangePart(group, PartChange::CancelProbe(_)) => format!("end {group}"),
        MultiGroupAction::Probe(_, probe) => format!("probe {}", probe.group),
        MultiGroupAction::Answer(_, reply) => String::from_utf8(reply).unwrap(),
        MultiGroupAction::AnswerGone(..) => "gone".into(),
        MultiGroupAction::Unblocked(_, end) => format!("{end:?}"),
    });
    words.collect::<Vec<_>>().join(", ")
}

#[test]
fn waits_for_a_leader_unless_the_node_was_removed() {
    let (mut waits, number) = begun(false);
    waits.on_reply(number, b"-CLUSTERDOWN no leader\r\n".into());
    assert_eq!(done(&mut waits), "run, probe 0, probe 1");
    waits.on_probe_reply(number, GroupId(0));
    waits.on_reply(number, format!("-{REMOVED}").into());
    assert_eq!(done(&mut waits), format!("run, end 1, -{REMOVED}"));
}

#[test]
fn runs_once_at_a_time_and_again_if_data_arrived_meanwhile() {
    let (mut waits, number) = begun(true);
    assert_eq!(done(&mut waits), "enter 0, enter 1, run");
    waits.try_run(number);
    waits.on_reply(number, NOTHING.into());
    assert_eq!(done(&mut waits), "stay 0, stay 1, later");
    waits.try_run(number);
    // It times out while running, and must not lose what it takes.
    waits.unblock(number, UnblockReason::Timeout);
    waits.on_reply(number, b"got".into());
    assert_eq!(done(&mut waits), "run, leave 0, leave 1, got");
    waits.try_run(number);
    assert_eq!(done(&mut waits), "");
}

#[test]
fn replicated_groups_get_one_probe_at_a_time() {
    let (mut waits, number) = begun(false);
    waits.on_reply(number, b"-CLUSTERDOWN no leader".into());
    assert_eq!(done(&mut waits), "run, probe 0, probe 1");
    waits.on_probe_reply(number, GroupId(1));
    waits.on_reply(number, NOTHING.into());
    assert_eq!(done(&mut waits), "run, probe 1");
    waits.on_probe_reply(number, GroupId(0));
    waits.unblock(number, UnblockReason::Gone);
    waits.on_reply(number, NOTHING.into());
    assert_eq!(done(&mut waits), "run, end 1, Gone");
}

#[test]
fn a_revoked_command_takes_nothing_unless_permitted_again() {
    for (denial, then) in [(Some(b"no".to_vec()), "no"), (None, "run")] {
        let (mut waits, number) = begun(true);
        waits.on_reply(number, NOTHING.into());
        done(&mut waits);
        waits.revoke(number);
        waits.use_probes(number);
        assert_eq!(done(&mut waits), "leave 0, leave 1, check");
        waits.on_checked(number, denial);
        assert_eq!(done(&mut waits), then);
    }
}

#[test]
fn a_probe_is_sent_again_with_the_keys_that_a_join_brings() {
    let (mut waits, number) = begun(false);
    waits.on_reply(number, NOTHING.into());
    assert_eq!(done(&mut waits), "run, probe 0, probe 1");
    let join = ringfort_cluster::Regroup::Join {
        source: ringfort_cluster::GroupId(0),
        target: ringfort_cluster::GroupId(1),
    };
    waits.set_map(GroupMap::new(2).unwrap().with_changes(&[join]).unwrap());
    assert_eq!(done(&mut waits), "end 1, later");
    waits.on_probe_reply(number, GroupId(1));
    waits.on_reply(number, NOTHING.into());
    assert!(matches!(
        waits.take_action(),
        Some(MultiGroupAction::Run(..))
    ));
    let Some(MultiGroupAction::Probe(_, probe)) = waits.take_action() else {
        panic!("no probe");
    };
    assert_eq!(probe.args, OwnedArgs::new(["RF.LISTS", "b", "a"]));
}

/// Regression: BLMOVE returned nil without having seen its source, whose group was being divided.
#[test]
fn times_out_only_after_a_run_has_found_nothing() {
    let (mut waits, number) = begun(false);
    waits.unblock(number, UnblockReason::TimeoutIfEmpty);
    waits.on_reply(number, b"-TRYAGAIN later".into());
    waits.retry_timed_out();
    assert_eq!(done(&mut waits), "run, probe 0, probe 1, later");
    waits.try_run(number);
    waits.on_reply(number, NOTHING.into());
    assert_eq!(done(&mut waits), "run, end 0, end 1, Timeout");
}

#[test]
fn a_command_that_has_timed_out_without_a_leader_gets_the_error() {
    let (mut waits, number) = begun(false);
    waits.unblock(number, UnblockReason::TimeoutIfEmpty);
    waits.on_reply(number, b"-CLUSTERDOWN no leader".into());
    let mut actions = std::iter::from_fn(|| waits.take_action());
    assert!(actions.any(
        |it| matches!(it, MultiGroupAction::Answer(_, reply) if reply.starts_with(b"-CLUSTERDOWN"))
    ));
}
