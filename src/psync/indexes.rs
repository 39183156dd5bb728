//! The commands that bring a replica's search indexes up to date.

use ringfort_node::search::StoredDefinition;

/// What turns the indexes and aliases `known` into `wanted`. Both list the indexes first. An altered index is created again.
pub fn changes(known: &[StoredDefinition], wanted: &[StoredDefinition]) -> Vec<StoredDefinition> {
    let is_index = |(_, words): &&StoredDefinition| words[0] == b"FT.CREATE";
    let gone: Vec<_> = known.iter().filter(|it| !wanted.contains(it)).collect();
    // Aliases are dropped with their index.
    let has_lost_index = |(database, words): &StoredDefinition| {
        let mut indexes = gone.iter().copied().filter(is_index);
        words[0] == b"FT.ALIASADD" && indexes.any(|it| it.0 == *database && it.1[1] == words[2])
    };
    let drops = gone.iter().rev().map(|it| {
        let name = if is_index(it) {
            "FT.DROPINDEX"
        } else {
            "FT.ALIASDEL"
        };
        (it.0, vec![name.into(), it.1[1].clone()])
    });
    let added = wanted
        .iter()
        .filter(|it| !known.contains(it) || has_lost_index(it));
    drops.chain(added.cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(lines: &[&str]) -> Vec<StoredDefinition> {
        let words = |line: &&str| (0, line.split(' ').map(Vec::from).collect());
        lines.iter().map(words).collect()
    }

    #[test]
    fn an_altered_index_gets_its_aliases_back() {
        let known = all(&[
            "FT.CREATE i f",
            "FT.CREATE j f",
            "FT.ALIASADD a i",
            "FT.ALIASADD b j",
        ]);
        let wanted = all(&["FT.CREATE i f g", "FT.CREATE j f", "FT.ALIASADD a i"]);
        let expected = [
            "FT.ALIASDEL b",
            "FT.DROPINDEX i",
            "FT.CREATE i f g",
            "FT.ALIASADD a i",
        ];
        assert_eq!(changes(&known, &wanted), all(&expected));
        assert_eq!(changes(&wanted, &wanted), []);
    }
}
