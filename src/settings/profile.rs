//! Profiles: alternative defaults for a few settings. Explicit values override them.

use super::choices::Profile;
use super::memory::cache_bytes;
use super::table::Id;

impl Profile {
    /// The settings whose defaults it replaces, with their values as an operator would write them.
    pub(super) fn defaults(self) -> Vec<(Id, String)> {
        match self {
            Profile::None => Vec::new(),
            Profile::Cache => vec![
                (Id::MaxmemoryPolicy, "allkeys-s3fifo".into()),
                (Id::ResetLostShardsAfter, "10s".into()),
                (Id::Durability, "none".into()),
                (Id::ValueCompression, "yes".into()),
                (Id::Maxmemory, cache_bytes().to_string()),
            ],
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{cache_bytes, physical_memory_bytes, Builder, Durability, Settings};

    const CHOSEN: [&str; 5] = [
        "maxmemory-policy",
        "reset-lost-shards-after",
        "durability",
        "appendonly",
        "maxmemory",
    ];

    fn chosen(settings: &Settings) -> Vec<String> {
        let found = settings.get(&CHOSEN).into_iter();
        found.map(|(_, value)| value).collect()
    }

    fn from_file(name: &str, text: &str) -> Builder {
        Builder::new().file(Path::new(name), text).unwrap()
    }

    #[test]
    fn flag_file_and_environment_select_the_cache_profile() {
        let variable = ("RINGFORT_PROFILE".to_string(), "cache".to_string());
        let bytes = cache_bytes();
        assert!(bytes > 0 && bytes < physical_memory_bytes());
        for builder in [
            Builder::new().flags([("profile", "cache")]).unwrap(),
            Builder::new().environment([variable]).unwrap(),
            from_file("a.toml", "profile = 'cache'"),
            from_file("redis.conf", "profile cache\nsave ''\n"),
        ] {
            let expected = ["allkeys-s3fifo", "10", "none", "no", &bytes.to_string()];
            assert_eq!(chosen(&builder.build()), expected);
        }
        let usual = ["noeviction", "0", "everysec", "yes"];
        assert_eq!(chosen(&Builder::new().build())[..4], usual);
        let refused = Builder::new().flags([("profile", "fast")]).err().unwrap();
        assert!(refused.to_string().contains("'profile'"));
    }

    #[test]
    fn explicit_settings_win_from_any_source_even_with_their_default_values() {
        let text = "maxmemory = 0\nmaxmemory-policy = 'noeviction'\n\
                    durability = 'everysec'\nreset-lost-shards-after = 0\n";
        let builder = from_file("a.toml", text).flags([("profile", "cache")]);
        let expected = ["noeviction", "0", "everysec", "yes", "0"];
        assert_eq!(chosen(&builder.unwrap().build()), expected);
    }

    #[test]
    fn a_redis_conf_that_asks_for_persistence_keeps_it() {
        for (lines, expected) in [
            ("appendonly yes", Durability::Everysec),
            ("appendonly yes\nappendfsync always", Durability::Always),
            ("save 900 1", Durability::Everysec),
            ("appendonly no", Durability::None),
        ] {
            let builder = from_file("redis.conf", &format!("{lines}\n"));
            let mut builder = builder.flags([("profile", "cache")]).unwrap();
            let converted = from_file("a.toml", &builder.to_toml());
            for builder in [builder, converted] {
                assert_eq!(builder.build().startup().durability, expected, "{lines}");
            }
        }
    }

    /// The file may move to a machine with other memory.
    #[test]
    fn rewrite_saves_the_profile_and_not_what_it_chose() {
        let dir = tempfile::tempdir().unwrap();
        for (name, expected) in [
            ("a.toml", "profile = \"cache\"\nhz = 7\n"),
            ("redis.conf", "profile cache\nhz 7\n"),
        ] {
            let path = dir.path().join(name);
            let text = if name == "a.toml" { "" } else { "port 7\n" };
            std::fs::write(&path, text).unwrap();
            let builder = Builder::new().file(&path, text).unwrap();
            let settings = builder.flags([("profile", "cache")]).unwrap().build();
            settings.set(&[("hz", "7")]).unwrap();
            settings.rewrite().unwrap();
            let expected = format!("{text}# Added by CONFIG REWRITE\n{expected}");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), expected);
        }
    }

    #[test]
    fn the_listing_names_the_profile_as_the_origin() {
        let builder = from_file("a.toml", "profile = 'cache'\ndurability = 'always'\n");
        let listing = builder.build().listing();
        let lines = listing.lines();
        let chosen = lines.filter(|line| line.ends_with("# profile cache"));
        let names: Vec<_> = chosen.filter_map(|line| line.split(' ').next()).collect();
        let expected = [
            "reset-lost-shards-after",
            "maxmemory",
            "maxmemory-policy",
            "value-compression",
        ];
        assert_eq!(names, expected);
    }
}
