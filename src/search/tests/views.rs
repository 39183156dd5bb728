//! A view of some slots answers as an index that has only their documents.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn quarters(mask: u8) -> SlotSet {
    let chosen = (0..4).filter(|at| mask & 1 << at != 0);
    chosen.map(|at| (at * 4096, at * 4096 + 4095)).collect()
}

fn document(kind: u8) -> Option<SharedDocument> {
    let text = ["red", "red red fox", "reed", "grey fox"][usize::from(kind % 4)];
    let number = if kind == 5 { "invalid" } else { "1" };
    let deadline = (kind > 10).then_some(Timestamp(kind.into()));
    let document = hash(&[("t", text), ("n", number)]).filter(|_| kind > 1)?;
    Some(SharedDocument {
        deadline,
        ..document
    })
}

proptest! {
    #[test]
    fn through_writes_expiry_and_changes_of_the_groups(steps in prop::collection::vec((0..10u8, 0..16u8, 0..16u8), 0..80)) {
        let definition = define("idx SCHEMA t TEXT n NUMERIC");
        let query = parse(&definition, "FT.SEARCH", "re*|fox", &words("WITHSCORES LIMIT 0 99")).unwrap();
        let (mut index, mut model) = (Index::new(definition.clone()), BTreeMap::<String, _>::new());
        for (action, a, b) in steps {
            let slots = quarters(a);
            let is_inside = |key: &str| slots.contains_key(key.as_bytes());
            match action {
                0 => {
                    index.hide(&slots);
                    model.retain(|key, _| !is_inside(key));
                }
                1 => index.free_hidden(1),
                2..=7 => {
                    index.set(format!("k{a}").as_bytes(), document(b));
                    model.insert(format!("k{a}"), document(b));
                }
                _ => {
                    let (now, groups) = (Timestamp(b.into()), [quarters(a & 3), quarters(a & 12)]);
                    groups.iter().for_each(|it| _ = index.prepare(it, Clock { shard: now, wall: now }));
                    model.retain(|key, it| !is_inside(key) || it.as_ref().and_then(|it| it.deadline).is_none_or(|at| at >= now));
                    let mut alone = Index::new(definition.clone());
                    apply(&mut alone, model.clone().into_iter().filter(|it| is_inside(&it.0)));
                    let (view, counts) = (index.view(&groups), |it: Summary| (it.documents, it.failures));
                    prop_assert_eq!(counts(view.summary()), counts(alone.summary()));
                    prop_assert_eq!(resp(run_on(&query, &[view]).unwrap()), resp(run(&query, &[alone]).unwrap()));
                }
            }
        }
    }
}
