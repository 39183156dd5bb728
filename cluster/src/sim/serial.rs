//! Checks that transactions on lists are strictly serializable: some serial order, in which each transaction follows
//! all that completed before it was called, explains every reply. Every element is appended only once, so a list shows
//! its writers and their order, and a read shows which writes it missed. This yields a dependency graph, and an order
//! exists unless the graph has a cycle.
//!
//! The anomaly names are Adya's ("Weak Consistency", 1999), and the list technique is Elle's (Kingsbury and Alvaro,
//! 2020). A transaction with an unknown outcome counts as committed if any of its writes was observed.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::history::{Operation, OperationOutcome};

mod graph;

use graph::{Dependency, Graph};

/// A list, by its number.
pub type ListNumber = u32;
/// An element, which is unique among the appends of a history.
pub type ListElement = u64;

/// What a transaction does, step by step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Append(ListNumber, ListElement),
    Read(ListNumber),
}

/// The result of one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepResult {
    /// The length of the list after the append.
    Length(usize),
    /// The element was appended; the reply says nothing about the others.
    Appended,
    Elements(Vec<ListElement>),
}

/// One call of a client.
pub type Transaction = Operation<Vec<Access>, Vec<StepResult>>;

/// Why no order explains a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Anomaly {
    /// A write of a refused transaction was observed (G1a).
    Refused,
    /// An element appears twice, or was never appended.
    Invented,
    /// Of two reads of a list, neither is a prefix of the other.
    Forked,
    /// An element is not at the position that its writer's reply implies.
    Misplaced,
    /// A transaction's read is inconsistent with its own writes.
    Itself,
    /// A cycle of write-write dependencies (G0).
    Writes,
    /// A cycle of write-write and write-read dependencies (G1c).
    Reads,
    /// Such a cycle with exactly one anti-dependency (G-single): read skew, a lost update, or a partly visible
    /// transaction.
    Skew,
    /// A cycle with several anti-dependencies (G2): write skew.
    Skews,
    /// Serial orders exist, but all of them violate the real-time order.
    Time,
}

/// An anomaly, and the indexes in the history of the transactions involved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub anomaly: Anomaly,
    pub places: Vec<usize>,
}

fn wrong(anomaly: Anomaly, places: &[usize]) -> Violation {
    let places = places.to_vec();
    Violation { anomaly, places }
}

/// Checks a history.
///
/// # Errors
/// The anomaly that was found.
pub fn check_transactions(history: &[Transaction]) -> Result<(), Violation> {
    let facts = Facts::of(history)?;
    let mut graph = Graph::new(history.len());
    facts.order_writes(&mut graph);
    for (place, _, list, elements) in reads(history) {
        facts.order_read(place, list, elements, &mut graph);
    }
    graph.order_in_time(history);
    if !graph.has_circle(&Dependency::ALL) {
        return Ok(());
    }
    Err(name(&graph))
}

/// The most specific anomaly among a graph's cycles.
fn name(graph: &Graph) -> Violation {
    let dependent = &[Dependency::Write, Dependency::Read];
    let circles = [
        (Anomaly::Writes, graph.circle(&[Dependency::Write])),
        (Anomaly::Reads, graph.circle(dependent)),
        (
            Anomaly::Skew,
            graph.circle_with_one(Dependency::Over, dependent),
        ),
        (
            Anomaly::Skews,
            graph.circle(&[Dependency::Write, Dependency::Read, Dependency::Over]),
        ),
        (Anomaly::Time, graph.circle(&Dependency::ALL)),
    ];
    let mut found = circles.into_iter();
    let named = found.find_map(|(anomaly, circle)| Some((anomaly, circle?)));
    let (anomaly, places) = named.expect("there is a circle");
    Violation { anomaly, places }
}

/// The steps of all completed transactions, each with the indexes of its transaction and of the step.
fn answered(history: &[Transaction]) -> impl Iterator<Item = (usize, usize, Access, &StepResult)> {
    let with_answers = history.iter().enumerate();
    let with_answers = with_answers.filter_map(|(place, one)| match &one.outcome {
        OperationOutcome::Ok(_, seen) => Some((place, one.command.iter().zip(seen))),
        _ => None,
    });
    with_answers.flat_map(|(place, steps)| {
        let steps = steps.enumerate();
        steps.map(move |(step, (access, seen))| (place, step, *access, seen))
    })
}

/// The results of all completed reads.
fn reads(
    history: &[Transaction],
) -> impl Iterator<Item = (usize, usize, ListNumber, &[ListElement])> {
    answered(history).filter_map(|(place, step, access, seen)| match (access, seen) {
        (Access::Read(list), StepResult::Elements(elements)) => {
            Some((place, step, list, &elements[..]))
        }
        _ => None,
    })
}

/// What follows from the lists alone.
struct Facts<'a> {
    /// The writer and the list of each element.
    writers: HashMap<ListElement, (usize, ListNumber)>,
    /// The longest read of each list.
    longest: BTreeMap<ListNumber, &'a [ListElement]>,
    /// The writers of the elements that no read has seen. If they committed, they follow the longest read.
    unseen: BTreeMap<ListNumber, Vec<usize>>,
}

impl<'a> Facts<'a> {
    fn of(history: &'a [Transaction]) -> Result<Self, Violation> {
        let mut facts = Self {
            writers: HashMap::new(),
            longest: BTreeMap::new(),
            unseen: BTreeMap::new(),
        };
        for (place, one) in history.iter().enumerate() {
            for access in &one.command {
                if let Access::Append(list, element) = *access {
                    let before = facts.writers.insert(element, (place, list));
                    assert!(before.is_none(), "{element} is appended twice");
                }
            }
        }
        facts.compare_copies(history)?;
        let seen = facts.check_elements(history)?;
        facts.check_lengths(history, &seen)?;
        for (place, step, list, elements) in reads(history) {
            check_own(place, &history[place].command, step, list, elements)?;
        }
        for (place, one) in history.iter().enumerate() {
            let takes_part = one.outcome != OperationOutcome::Failed;
            for access in one.command.iter().filter(|_| takes_part) {
                if let Access::Append(list, element) = access {
                    if !seen.contains_key(element) {
                        facts.unseen.entry(*list).or_default().push(place);
                    }
                }
            }
        }
        Ok(facts)
    }

    /// Checks that every read of a list is a prefix of the longest one.
    fn compare_copies(&mut self, history: &'a [Transaction]) -> Result<(), Violation> {
        let mut owners = BTreeMap::new();
        for (place, _, list, elements) in reads(history) {
            let longest = self.longest.entry(list).or_default();
            let owner = owners.entry(list).or_insert(place);
            let (short, long) = match elements.len() > longest.len() {
                true => (*longest, elements),
                false => (elements, *longest),
            };
            if !long.starts_with(short) {
                return Err(wrong(Anomaly::Forked, &[*owner, place]));
            }
            if elements.len() > longest.len() {
                (*longest, *owner) = (elements, place);
            }
        }
        Ok(())
    }

    /// Checks that every observed element was appended to that list, once, by a transaction that was not refused.
    /// Returns the elements' positions.
    fn check_elements(
        &self,
        history: &[Transaction],
    ) -> Result<HashMap<ListElement, usize>, Violation> {
        let mut seen = HashMap::new();
        for (list, elements) in &self.longest {
            for (at, element) in elements.iter().enumerate() {
                let writer = self.writers.get(element).filter(|(_, of)| of == list);
                let Some(&(writer, _)) = writer else {
                    return Err(wrong(Anomaly::Invented, &[]));
                };
                if seen.insert(*element, at).is_some() {
                    return Err(wrong(Anomaly::Invented, &[writer]));
                }
                if history[writer].outcome == OperationOutcome::Failed {
                    return Err(wrong(Anomaly::Refused, &[writer]));
                }
            }
        }
        Ok(seen)
    }

    fn check_lengths(
        &self,
        history: &[Transaction],
        seen: &HashMap<ListElement, usize>,
    ) -> Result<(), Violation> {
        let misplaced = answered(history).find(|(_, _, access, answer)| match (access, answer) {
            (Access::Append(_, element), StepResult::Length(length)) => {
                seen.get(element).is_some_and(|at| at + 1 != *length)
            }
            _ => false,
        });
        match misplaced {
            Some((place, ..)) => Err(wrong(Anomaly::Misplaced, &[place])),
            None => Ok(()),
        }
    }

    fn writer(&self, element: ListElement) -> usize {
        self.writers[&element].0
    }

    /// Adds write-write edges: adjacent elements give the order of their writers.
    fn order_writes(&self, graph: &mut Graph) {
        for (list, elements) in &self.longest {
            for pair in elements.windows(2) {
                graph.add(
                    self.writer(pair[0]),
                    self.writer(pair[1]),
                    Dependency::Write,
                );
            }
            let last = elements.last();
            for &writer in self.unseen.get(list).into_iter().flatten() {
                if let Some(&last) = last {
                    graph.add(self.writer(last), writer, Dependency::Write);
                }
            }
        }
    }

    /// Adds a read's edges: it follows the writer of the last element that it saw, and precedes the writer of the next.
    fn order_read(
        &self,
        reader: usize,
        list: ListNumber,
        elements: &[ListElement],
        graph: &mut Graph,
    ) {
        if let Some(&last) = elements.last() {
            graph.add(self.writer(last), reader, Dependency::Read);
        }
        match self.longest[&list].get(elements.len()) {
            Some(&next) => graph.add(reader, self.writer(next), Dependency::Over),
            None => {
                for &writer in self.unseen.get(&list).into_iter().flatten() {
                    graph.add(reader, writer, Dependency::Over);
                }
            }
        }
    }
}

/// Checks that a read ends with the transaction's earlier appends, and has none of its later ones.
fn check_own(
    place: usize,
    steps: &[Access],
    step: usize,
    list: ListNumber,
    elements: &[ListElement],
) -> Result<(), Violation> {
    let own = |steps: &[Access]| -> Vec<ListElement> {
        let appended = steps.iter().filter_map(|access| match access {
            Access::Append(to, element) if *to == list => Some(*element),
            _ => None,
        });
        appended.collect()
    };
    let later: HashSet<ListElement> = own(&steps[step..]).into_iter().collect();
    let is_as_left = elements.ends_with(&own(&steps[..step]))
        && !elements.iter().any(|element| later.contains(element));
    match is_as_left {
        true => Ok(()),
        false => Err(wrong(Anomaly::Itself, &[place])),
    }
}

#[cfg(test)]
mod tests;
