//! Plans and applies changes to a document, and the commands that set, merge or delete values.

use ringfort_cluster::Old;
use std::collections::BTreeMap;

use ringfort_protocol::Reply;
use ringfort_settings::event_kind;
use ringfort_store::json::{
    Change, FloatType, Json, JsonRef, Kind, Location, Number, Parsed, Step, BYTES_MAX, DEPTH_MAX,
};
use ringfort_store::{Deadline, Keyspace, Value};
use smallvec::SmallVec;

use super::path::{Path, Segment};
use super::select::{keep_outermost, overlap, Match, Selector};
use super::{parse_rounded, parse_value, path_at, NO_KEY};
use crate::framework::registry::wrong_arity_of;
use crate::large_work::expect_encoded;
use crate::propagation::same;
use crate::{Call, CommandError, CommandResult};

const MODULE_EVENT: u32 = event_kind(b'd');
const NOT_AT_ROOT: CommandError =
    CommandError::Fixed(&"ERR new objects must be created at the root");

/// Changes that respect the limits, in the order in which they are applied.
pub struct Plan {
    pub changes: SmallVec<[(Location, Change); 1]>,
    /// An upper bound on the document's size after the changes.
    bytes: usize,
}

impl Plan {
    pub fn new(document: &Json) -> Self {
        Self {
            changes: SmallVec::new(),
            bytes: document.root().text_len(),
        }
    }

    /// Adds a change that makes the document at most `growth` bytes longer.
    pub fn push(&mut self, location: Location, change: Change, growth: usize) -> CommandResult {
        self.bytes += growth;
        self.changes.push((location, change));
        let error = CommandError::Fixed(&"ERR document size limit of 256 MiB exceeded");
        (self.bytes <= BYTES_MAX).then_some(()).ok_or(error)
    }

    /// Orders the changes so that a value changes before its container.
    pub fn sort_inner_first(&mut self) {
        self.changes.sort_by(|a, b| b.0.cmp(&a.0));
    }

    pub fn replace(&mut self, old: &Match, new: Json) -> CommandResult {
        let growth = new.root().text_len().saturating_sub(old.value.text_len());
        self.push(old.location.clone(), Change::Set(new), growth)
    }

    /// Adds a member to an object.
    fn insert(&mut self, object: &Match, key: &[u8], new: Json, reply: &Reply) -> CommandResult {
        reply.expect(object.value.insert_work())?;
        let growth = key.len() + r#""":,"#.len() + new.root().text_len();
        self.push(
            object.location.child(Step::Key(key)),
            Change::Set(new),
            growth,
        )
    }

    fn apply(&self, document: &mut Json) {
        (self.changes.iter()).for_each(|(location, change)| document.apply(location, change));
    }

    /// Changes the document at the call's key. Returns whether there was anything to change.
    pub fn commit(
        &self,
        keyspace: &mut Keyspace,
        call: &Call,
        event: &'static str,
    ) -> Result<bool, CommandError> {
        if !self.changes.is_empty() {
            self.apply(
                &mut *keyspace
                    .edit::<Json>(call.arg(1), call.now)?
                    .ok_or(NO_KEY)?,
            );
            keyspace.notify(MODULE_EVENT, event, call.arg(1));
        }
        Ok(!self.changes.is_empty())
    }
}

/// A copy of a document for matches that overlap, where each change must see the earlier ones. The
/// stored document stays as it is until all of them have succeeded.
pub struct Draft {
    document: Json,
    has_changed: bool,
}

impl Draft {
    pub fn new(document: &Json) -> Self {
        Self {
            document: document.clone(),
            has_changed: false,
        }
    }

    /// Plans and applies a change of one value. `None` if an earlier change has removed the value.
    pub fn change<R>(
        &mut self,
        location: Location,
        selector: &mut Selector,
        change: impl FnOnce(&Match, &mut Plan, &mut Selector) -> Result<R, CommandError>,
    ) -> Result<Option<R>, CommandError> {
        selector.charge_lookup(&location)?;
        let Some(value) = self.document.root().at(&location) else {
            return Ok(None);
        };
        let mut plan = Plan::new(&self.document);
        let result = change(&Match { value, location }, &mut plan, selector)?;
        plan.apply(&mut self.document);
        self.has_changed |= !plan.changes.is_empty();
        Ok(Some(result))
    }

    /// The plan that replaces the stored document with this one.
    pub fn into_plan(self) -> Plan {
        let mut plan = Plan::new(&self.document);
        let change = (Location::default(), Change::Set(self.document));
        plan.changes.extend(self.has_changed.then_some(change));
        plan
    }
}

/// Checks a value of this depth that is to be put at `location`.
pub fn check_depth(location: &Location, depth: usize) -> CommandResult {
    let error = CommandError::Fixed(&"ERR recursion limit exceeded");
    (location.depth() + depth <= DEPTH_MAX)
        .then_some(())
        .ok_or(error)
}

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Set,
    IfMissing,
    IfPresent,
    Merge,
}

fn plan_set(
    document: &Json,
    path: &Path,
    new: &Parsed,
    mode: Mode,
    call: &Call,
    reply: &Reply,
) -> Result<Plan, CommandError> {
    let (mut plan, mut selector) = (Plan::new(document), Selector::new(document, call, reply));
    let mut found = selector.select(&path.segments)?;
    if mode == Mode::Merge && !call.has(Old::JsonMatchesAreIndependent) && overlap(found.iter()) {
        let mut draft = Draft::new(document);
        for Match { location, .. } in found {
            draft.change(location, &mut selector, |old, plan, selector| {
                check_depth(&old.location, new.depth)?;
                plan_merge(plan, selector, old, new.value.root(), reply)
            })?;
        }
        return Ok(draft.into_plan());
    }
    keep_outermost(&mut found);
    for old in found.iter().rev().filter(|_| mode != Mode::IfMissing) {
        check_depth(&old.location, new.depth)?;
        match mode {
            Mode::Merge => plan_merge(&mut plan, &mut selector, old, new.value.root(), reply)?,
            _ => plan.replace(old, new.value.clone())?,
        }
    }
    if !found.is_empty() || mode == Mode::IfPresent {
        return Ok(plan);
    }
    let is_static = |it: &Segment| matches!(it, Segment::Key(_) | Segment::Index(_));
    if !path.segments.iter().all(is_static) {
        return Err(CommandError::Fixed(&"ERR wrong static path"));
    }
    let Some((Segment::Key(key), parents)) = path.segments.split_last() else {
        return Err(CommandError::Fixed(&"ERR array index out of range"));
    };
    for parent in selector
        .select(parents)?
        .iter()
        .filter(|it| it.value.kind() == Kind::Object)
    {
        check_depth(&parent.location, new.depth + 1)?;
        plan.insert(parent, key, new.value.clone(), reply)?;
    }
    Ok(plan)
}

/// Applies a merge patch (RFC 7396).
fn plan_merge(
    plan: &mut Plan,
    selector: &mut Selector,
    old: &Match,
    patch: JsonRef,
    reply: &Reply,
) -> CommandResult {
    if (old.value.kind(), patch.kind()) != (Kind::Object, Kind::Object) {
        selector.charge(patch.text_len() / 8)?;
        return plan.replace(old, without_nulls(patch));
    }
    for (step, patch) in patch.members() {
        let location = old.location.child(step);
        selector.charge(4 + location.bytes() / 4)?;
        match (old.value.get(step), patch.kind(), step) {
            (Some(_), Kind::Null, _) => plan.push(location, Change::Remove, 0)?,
            (Some(value), ..) => {
                plan_merge(plan, selector, &Match { value, location }, patch, reply)?
            }
            (None, Kind::Null, _) | (None, _, Step::Index(_)) => {}
            (None, _, Step::Key(key)) => plan.insert(old, key, without_nulls(patch), reply)?,
        }
    }
    Ok(())
}

/// A patch merged into nothing.
fn without_nulls(patch: JsonRef) -> Json {
    if patch.kind() != Kind::Object {
        return patch.to_json();
    }
    let mut object = Json::empty(Kind::Object);
    for (step, value) in patch.members().filter(|it| it.1.kind() != Kind::Null) {
        object.apply(
            &Location::default().child(step),
            &Change::Set(without_nulls(value)),
        );
    }
    object
}

fn set_with(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    mode: Mode,
    floats: Option<FloatType>,
) -> CommandResult {
    let (key, path, new) = (
        call.arg(1),
        path_at(call, 2)?,
        parse_rounded(call.arg(3), floats, reply)?,
    );
    let event = if mode == Mode::Merge {
        "json.merge"
    } else {
        "json.set"
    };
    let is_done = match keyspace.peek_as::<Json>(key, call.now)? {
        Some(document) => {
            let plan = plan_set(document, &path, &new, mode, call, reply)?;
            // A patch that changes nothing succeeds too.
            let is_idle_merge = mode == Mode::Merge
                && plan.changes.is_empty()
                && !Selector::new(document, call, reply)
                    .select(&path.segments)?
                    .is_empty();
            plan.commit(keyspace, call, event)? || is_idle_merge
        }
        None if mode == Mode::IfPresent => false,
        None if !path.segments.is_empty() => return Err(NOT_AT_ROOT),
        None => {
            keyspace.set(key, Value::Json(new.value), Deadline::None, call.now);
            keyspace.notify(MODULE_EVENT, event, key);
            true
        }
    };
    match is_done {
        true => reply.ok(),
        false => reply.null(),
    }
    Ok(())
}

pub fn set(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (mut mode, mut floats, mut at) = (Mode::Set, None, 4);
    while at < call.len() {
        match mode {
            Mode::Set if call.is_word(at, "NX") => mode = Mode::IfMissing,
            Mode::Set if call.is_word(at, "XX") => mode = Mode::IfPresent,
            _ if call.is_word(at, "FPHA") => {
                at += 1;
                floats = Some(float_type_at(call, at)?);
            }
            _ => return Err(CommandError::Syntax),
        }
        at += 1;
    }
    set_with(keyspace, call, reply, mode, floats)
}

fn float_type_at(call: &Call, at: usize) -> Result<FloatType, CommandError> {
    if at == call.len() {
        return Err(CommandError::new(wrong_arity_of("json.set")));
    }
    let types = [
        ("BF16", FloatType::Bf16),
        ("FP16", FloatType::Fp16),
        ("FP32", FloatType::Fp32),
        ("FP64", FloatType::Fp64),
    ];
    let found = types.into_iter().find(|it| call.is_word(at, it.0));
    (found.map(|it| it.1)).ok_or(CommandError::Fixed(&"ERR invalid FPHA type"))
}

pub fn merge(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_with(keyspace, call, reply, Mode::Merge, None)
}

/// Works on clones, which are stored only when all changes have succeeded.
pub fn mset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() % 3 != 1 {
        return Err(CommandError::new(wrong_arity_of("json.mset")));
    }
    expect_encoded(reply, call.args.payload_bytes())?;
    let mut changed = BTreeMap::<&[u8], Json>::new();
    for at in (1..call.len()).step_by(3) {
        let (key, path, new) = (
            call.arg(at),
            path_at(call, at + 1)?,
            parse_value(call.arg(at + 2), reply)?,
        );
        let stored = keyspace.peek_as::<Json>(key, call.now)?;
        if path.segments.is_empty() {
            changed.insert(key, new.value);
            continue;
        }
        let document = changed.get(key).or(stored).ok_or(NOT_AT_ROOT)?;
        let plan = plan_set(document, &path, &new, Mode::Set, call, reply)?;
        if !plan.changes.is_empty() {
            let document = document.clone();
            plan.apply(changed.entry(key).or_insert(document));
        }
    }
    for key in call.args.from(1).step_by(3) {
        if let Some(document) = changed.remove(key) {
            keyspace.set(key, Value::Json(document), Deadline::Keep, call.now);
            keyspace.notify(MODULE_EVENT, "json.mset", key);
        }
    }
    reply.ok();
    Ok(())
}

pub fn del(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, path) = (call.arg(1), path_at(call, 2)?);
    let Some(document) = keyspace.peek_as::<Json>(key, call.now)? else {
        reply.int(0);
        return Ok(());
    };
    let (mut plan, mut found) = (
        Plan::new(document),
        Selector::new(document, call, reply).select(&path.segments)?,
    );
    keep_outermost(&mut found);
    let top_level = found.iter().filter(|it| it.location.depth() == 1).count();
    // As in Redis, deleting the root's last member removes the key.
    let is_emptied = path.segments.is_empty() || top_level > 0 && top_level == document.len();
    for old in found.into_iter().rev() {
        plan.push(old.location, Change::Remove, 0)?;
    }
    if is_emptied {
        keyspace.remove(key, call.now);
        keyspace.notify(MODULE_EVENT, "json.del", key);
    } else {
        plan.commit(keyspace, call, "json.del")?;
    }
    reply.int(plan.changes.len() as i64);
    Ok(())
}

pub fn clear(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() > 3 && !call.has(Old::JsonClearTakesAnyArguments) {
        return Err(CommandError::new(wrong_arity_of("json.clear")));
    }
    let path = path_at(call, 2)?;
    let document = keyspace
        .peek_as::<Json>(call.arg(1), call.now)?
        .ok_or(NO_KEY)?;
    let (mut plan, mut found) = (
        Plan::new(document),
        Selector::new(document, call, reply).select(&path.segments)?,
    );
    keep_outermost(&mut found);
    for old in found.into_iter().rev() {
        let cleared = match old.value.as_number() {
            Some(number) => Json::number(Number::Integer(0)).filter(|_| number.as_f64() != 0.0),
            None => (old.value.members().next()).map(|_| Json::empty(old.value.kind())),
        };
        cleared.map_or(Ok(()), |new| plan.replace(&old, new))?;
    }
    plan.commit(keyspace, call, "json.clear")?;
    reply.int(plan.changes.len() as i64);
    Ok(())
}

/// The echo of JSON.DEL and JSON.CLEAR. If matches overlap, Redis would remove an element's
/// neighbor too or stop halfway, so external replicas get the document instead of the command.
pub fn propagate_removal(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    path_at(call, 2).is_ok_and(|path| !path.may_overlap()) && same(keyspace, call, reply)
}
