//! Cursors beside writes, and when memory is short.

use super::*;

const SCHEMA: &str = "idx SCHEMA n NUMERIC";
const MB: usize = 1 << 20;

/// One node with one index. It reads cursors as the server does.
struct Node {
    index: Index,
    cursors: Cursors,
    memory: SearchMemory,
    budget_bytes: usize,
    maxmemory_bytes: usize,
}

fn owner() -> CursorOwner {
    CursorOwner {
        user: Vec::new(),
        database: 0,
        index: Vec::new(),
    }
}

impl Node {
    /// Document `k00007` has the number 7, also at the start of its body.
    fn new(documents: usize, budget_bytes: usize, maxmemory_bytes: usize) -> Self {
        let mut node = Self {
            index: empty_index(define(SCHEMA)),
            cursors: Cursors::default(),
            memory: SearchMemory::default(),
            budget_bytes,
            maxmemory_bytes,
        };
        (0..documents).for_each(|n| node.set(&format!("k{n:05}"), Some(n)));
        node
    }

    fn set(&mut self, key: &str, n: Option<usize>) {
        let document = n.and_then(|n| hash(&[("n", n.to_string()), ("body", format!("{n:<900}"))]));
        self.index.set(key.as_bytes(), document);
    }

    fn budget(&self) -> Budget {
        let memory = self.memory.account(self.budget_bytes, self.maxmemory_bytes);
        Budget::new(Instant::now() + Duration::from_secs(600), memory)
    }

    fn find(&self, query: &Arc<Query>, pass: &Pass, budget: Budget) -> Result<Table> {
        let views = [self.index.view([&SlotSet::all()])];
        query.finish(merged(query, &views, pass, &budget)?, pass, &budget)
    }

    fn open(&mut self, text: &str, steps: &str) -> (Arc<Query>, CursorId) {
        self.try_open(text, steps, |_| {}).unwrap()
    }

    /// Calls `between` after the first rows were found.
    fn try_open(
        &mut self,
        text: &str,
        steps: &str,
        between: fn(&mut Self),
    ) -> Result<(Arc<Query>, CursorId)> {
        let options = words(&format!("{steps} WITHCURSOR COUNT 700"));
        let query = parse(&self.index.definition, "FT.AGGREGATE", text, &options).unwrap();
        let table = self.find(&query, &query.cursor_pass().unwrap(), self.budget());
        let table = table
            .or_else(|_| self.find(&query, &Pass::Outline, self.budget()))
            .unwrap();
        between(self);
        let members = table.member_bytes().map(|_| {
            let (views, budget) = ([self.index.view([&SlotSet::all()])], self.budget());
            let all = merged(&query, &views, &Pass::Members, &budget).unwrap();
            Members::new(all, budget.memory)
        });
        let opened = (self.cursors).open(table, members, owner(), (1, 1), Timestamp(0));
        Ok((query, opened?))
    }

    fn call(&mut self, id: CursorId, call: CursorCall) -> CursorAnswer {
        let owner = owner();
        (self.cursors).answer(CursorRequest { id, owner, call }, Timestamp(0))
    }

    /// Reads a cursor to its end, and calls `between` with the keys of each page. Returns the numbers in each column.
    fn read(
        &mut self,
        (query, id): (Arc<Query>, CursorId),
        mut between: impl FnMut(&mut Self, Vec<String>),
    ) -> Vec<Vec<usize>> {
        let mut columns = vec![Vec::new(); query.columns.len()];
        while let CursorAnswer::Page(page) = self.call(id, CursorCall::Peek(None)) {
            if let Some(pass) = &page.next_batch {
                // The server would shorten a batch that does not fit.
                let batch = self.find(&query, pass, budget()).unwrap().into_batch();
                let answer = self.call(id, CursorCall::Append(page.version, batch));
                assert_eq!(answer, CursorAnswer::Changed);
                continue;
            }
            let table = page.table(page.row_count(), query.clone(), budget().memory);
            let table = filled_in(table, &[self.index.view([&SlotSet::all()])], &budget()).unwrap();
            for row in &table.rows {
                for (column, cell) in columns.iter_mut().zip(&row.cells) {
                    let text = cell.text().unwrap();
                    column.push(String::from_utf8_lossy(&text).trim().parse().unwrap());
                }
            }
            self.call(id, CursorCall::Advance(page.version, page.row_count()));
            between(self, keys(&table));
        }
        columns
    }
}

/// Regression: each batch ran the query again, and found the renamed documents under their new keys.
#[test]
fn a_cursor_does_not_return_documents_that_were_renamed_after_it_read_them() {
    let mut node = Node::new(3000, 64 * MB, 0);
    let cursor = node.open("*", "LOAD 1 @n");
    let columns = node.read(cursor, |node, keys| {
        for key in keys {
            node.set(&key, None);
            node.set(&format!("{key}:new"), Some(9999));
            node.set(&format!("z{key}"), Some(9999));
        }
    });
    assert_eq!(columns[0], Vec::from_iter(0..3000));
    assert_eq!(node.memory.used_bytes(), 0);
}

#[test]
fn a_cursor_returns_rewritten_documents_but_none_that_match_only_later() {
    for (text, steps) in [("@n:[0 2499]", "LOAD 1 @n"), ("*", "FILTER @n<2500")] {
        let mut node = Node::new(3000, 64 * MB, 0);
        let cursor = node.open(text, steps);
        node.set("k02000", None);
        (2400..3000).for_each(|n| node.set(&format!("k{n:05}"), Some(n - 1000)));
        let expected = (0..2400).filter(|it| *it != 2000).chain(1400..1500);
        assert_eq!(node.read(cursor, |_, _| {})[0], Vec::from_iter(expected));
    }
}

/// Regression: a changed document kept its place, but showed its new sort key.
#[test]
fn a_sorted_cursor_stays_in_order_when_its_documents_change() {
    for (budget_bytes, is_copied) in [(64 * MB, true), (8 * MB, false), (2 * MB, false)] {
        let mut node = Node::new(3000, budget_bytes, 0);
        let cursor = node.open("*", "LOAD 2 @n @body SORTBY 2 @n DESC");
        (0..3000).for_each(|n| node.set(&format!("k{n:05}"), Some(7)));
        let (columns, sorted) = (
            node.read(cursor, |_, _| {}),
            Vec::from_iter((0..3000).rev()),
        );
        assert_eq!(columns[0], sorted);
        assert_eq!(columns[1], if is_copied { sorted } else { vec![7; 3000] });
    }
}

#[test]
fn cursors_return_free_memory_when_the_data_needs_it() {
    let mut node = Node::new(8000, 400 << 10, 16 * MB);
    let large = node.open("*", "SORTBY 1 @n").1;
    let small = node.open("@n:[0 999]", "SORTBY 1 @n");
    assert!(!node.cursors.exceed(&node.budget().memory));
    node.memory.set_data_bytes(16 * MB);
    assert_eq!(node.cursors.shrink(&node.budget().memory), 1);
    let answer = node.call(large, CursorCall::Peek(None));
    assert_eq!(answer, CursorAnswer::NotFound);
    assert_eq!(node.read(small, |_, _| {})[0], Vec::from_iter(0..1000));
}

/// Regression: it was opened without them, and returned the writes of its own client.
#[test]
fn a_cursor_without_memory_for_its_members_is_refused() {
    let mut node = Node::new(20_000, MB, 0);
    let opened = (0..8).map(|_| node.try_open("*", "LOAD 1 @n", |_| {}).ok());
    let mut opened = Vec::from_iter(opened);
    assert!(node.memory.used_bytes() <= MB / 2 && opened[7].is_none());
    let first = opened.remove(0).unwrap();
    assert_eq!(node.read(first, |_, _| {})[0], Vec::from_iter(0..20_000));
}

#[test]
fn a_cursor_whose_members_must_give_way_to_data_is_closed() {
    let mut node = Node::new(20_000, 200 << 10, 16 * MB);
    let id = node.open("*", "LOAD 1 @n").1;
    node.memory.set_data_bytes(16 * MB);
    assert_eq!(node.cursors.shrink(&node.budget().memory), 1);
    let answer = node.call(id, CursorCall::Peek(None));
    assert_eq!(answer, CursorAnswer::NotFound);
}

#[test]
fn a_document_that_is_renamed_while_a_cursor_opens_comes_once() {
    let mut node = Node::new(3000, 64 * MB, 0);
    let cursor = node.try_open("*", "LOAD 1 @n FILTER @n>=0", |node| {
        node.set("k00000", None);
        node.set("z", Some(0));
    });
    let expected = Vec::from_iter((1..3000).chain([0]));
    assert_eq!(node.read(cursor.unwrap(), |_, _| {})[0], expected);
}

#[test]
fn an_abandoned_cursor_returns_its_memory() {
    let mut node = Node::new(3000, 64 * MB, 0);
    node.open("*", "LOAD 1 @n");
    node.open("*", "LOAD 1 @body SORTBY 1 @n");
    assert!(node.memory.used_bytes() > 0);
    (node.cursors).remove_idle(Timestamp(crate::cursors::IDLE_MS_MAX + 1));
    assert_eq!(node.memory.used_bytes(), 0);
}
