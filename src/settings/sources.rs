//! Merges values from the file, the environment and the flags, in increasing order of precedence.

use super::choices::Profile;
use super::environment::{self, Variable};
use super::error::{SettingOrigin, SettingsError};
use super::file::FileText;
use super::forms::parse_mode;
use super::kind::{SettingKind, SettingValue};
use super::redis::{self, LeftOut, RedisConf};
use super::renames::parse_renames;
use super::table::{find, Id, Row, SettingScope, TABLE};
use super::text::{secret_spellings, secret_warning, SecretLine};
use super::values::Values;
use super::Settings;
use std::path::{Path, PathBuf};

/// `bind` does not open the HTTP port: health and metrics ask for no password, and who opened the one did not ask for the other.
const HTTP_STAYS_HERE: &str =
    "remote clients are accepted, but health checks, metrics and the admin API are local only; \
     set http-bind to expose them, or to 127.0.0.1 to silence this warning";

/// Settings under construction. Give the sources in the order of precedence: file, environment, flags.
pub struct Builder {
    values: Values,
    /// What was set, and by whom last.
    given: Vec<(Id, SettingOrigin)>,
    file: Option<PathBuf>,
    remarks: Vec<String>,
    /// A redis.conf that was given.
    redis: Option<PathBuf>,
    /// What Redis' directives say that did not become a setting.
    left_out: LeftOut,
    /// Where a redis.conf asks for data on disk.
    persistence: Option<SettingOrigin>,
    /// Those found so far, where one is not the end.
    mistakes: Option<Vec<SettingsError>>,
}

impl Default for Builder {
    fn default() -> Self {
        Self::new()
    }
}

impl Builder {
    pub fn new() -> Self {
        Self {
            values: Values::defaults(),
            given: Vec::new(),
            file: None,
            remarks: Vec::new(),
            redis: None,
            left_out: LeftOut::default(),
            persistence: None,
            mistakes: None,
        }
    }

    /// One that goes on behind a value that is refused, so that [`Builder::mistakes`] has all of them.
    pub fn lenient() -> Self {
        Self {
            mistakes: Some(Vec::new()),
            ..Self::new()
        }
    }

    /// What a lenient builder was given and did not take.
    pub fn mistakes(&self) -> &[SettingsError] {
        self.mistakes.as_deref().unwrap_or_default()
    }

    /// Warnings about the values given so far.
    pub fn remarks(&self) -> &[String] {
        &self.remarks
    }

    /// Takes the text of a configuration file, TOML or a redis.conf; `CONFIG REWRITE` will write to `path`.
    pub fn file(mut self, path: &Path, text: &str) -> Result<Self, SettingsError> {
        self = self.text(path, text)?;
        self.file = Some(path.to_path_buf());
        Ok(self)
    }

    /// As [`Builder::file`], of a text that is no file, which messages call `path`.
    pub fn text(mut self, path: &Path, text: &str) -> Result<Self, SettingsError> {
        if redis::is_redis_conf(path, text) {
            self.redis_conf(path, text)?;
            return Ok(self);
        }
        for entry in FileText::parse(path, text)?.entries {
            self.put(&entry.name, &entry.value, entry.origin)?;
        }
        Ok(self)
    }

    /// Takes lines of a redis.conf that were given as flags, for settings that have no flag of their own.
    pub fn directives<'a>(
        mut self,
        lines: impl Iterator<Item = &'a str>,
    ) -> Result<Self, SettingsError> {
        let conf = redis::read_options(lines);
        self.take_redis(conf)?;
        Ok(self)
    }

    fn redis_conf(&mut self, path: &Path, text: &str) -> Result<(), SettingsError> {
        self.redis.get_or_insert_with(|| path.to_path_buf());
        self.take_redis(redis::read(path, text))
    }

    fn take_redis(&mut self, conf: RedisConf) -> Result<(), SettingsError> {
        for mistake in conf.mistakes {
            self.refuse(mistake)?;
        }
        for taken in conf.settings {
            self.put(taken.row.name, &taken.value, taken.origin)?;
        }
        self.persistence = conf.persistence.or(self.persistence.take());
        self.left_out.explained.extend(conf.explained);
        self.left_out.unused.extend(conf.unused);
        Ok(())
    }

    /// Takes those of the given variables that are settings. Others with the same prefix are no reason not to start: whoever runs the node
    /// did not choose all of them. They are remarked upon.
    pub fn environment<I>(mut self, variables: I) -> Result<Self, SettingsError>
    where
        I: IntoIterator<Item = (String, String)>,
    {
        let mut strangers = Vec::new();
        for (variable, value) in variables {
            match environment::sort(&variable, &value) {
                Variable::Foreign => {}
                Variable::Setting(name) => {
                    self.put(&name, &value, SettingOrigin::Environment(variable))?
                }
                stranger => strangers.push((variable, stranger)),
            }
        }
        self.remarks.extend(environment::remarks(&strangers));
        Ok(self)
    }

    /// Takes flags, as pairs of a setting's name (without dashes) and its value.
    pub fn flags<'a, I>(mut self, flags: I) -> Result<Self, SettingsError>
    where
        I: IntoIterator<Item = (&'a str, &'a str)>,
    {
        for (name, value) in flags {
            self.put(name, value, SettingOrigin::Flag(format!("--{name}")))?;
        }
        Ok(self)
    }

    /// What was given, as a TOML file that says the same. Secrets stand in it.
    pub fn to_toml(&mut self) -> String {
        self.bind_as_redis();
        self.persist_as_redis();
        if let Some(origin) = self.find_data_as_redis() {
            self.given.push((Id::RedisDataDir, origin));
        }
        redis::converted(&self.values, &self.given, &self.left_out)
    }

    /// Without `bind` a Redis listens everywhere, and its clients may be anywhere.
    fn bind_as_redis(&mut self) {
        let is_given = self.given.iter().any(|(id, _)| *id == Id::Bind);
        if let Some(path) = self.redis.as_ref().filter(|_| !is_given) {
            let bind = SettingValue::Text(redis::BIND_DEFAULT.into());
            self.values.put(Id::Bind, bind);
            self.given
                .push((Id::Bind, SettingOrigin::RedisDefault(path.clone())));
        }
    }

    /// Without `dir`, Redis keeps its data files in the working directory. Returns the origin of the value if it sets one.
    fn find_data_as_redis(&mut self) -> Option<SettingOrigin> {
        let path = self.redis.clone()?;
        let mut given = self.given.iter();
        if given.any(|(id, _)| matches!(id, Id::Dir | Id::RedisDataDir)) {
            return None;
        }
        let here = SettingValue::Text(".".into());
        self.values.put(Id::RedisDataDir, here);
        Some(SettingOrigin::RedisDefault(path))
    }

    /// A redis.conf that asks for data on disk has chosen the default `durability`, and a profile must not replace that.
    fn persist_as_redis(&mut self) {
        let is_given = self.given.iter().any(|(id, _)| *id == Id::Durability);
        if !is_given && self.values.profile() != Profile::None {
            let origin = self.persistence.clone();
            self.given.extend(origin.map(|at| (Id::Durability, at)));
        }
    }

    /// The settings to start with.
    pub fn build(mut self) -> Settings {
        self.bind_as_redis();
        self.persist_as_redis();
        self.find_data_as_redis();
        self.remarks.append(&mut self.left_out.explained);
        if !self.left_out.unused.is_empty() {
            let names = self.left_out.unused.join(", ");
            let text = format!("ignoring Redis directives that have no effect: {names}");
            self.remarks.push(text);
        }
        let given = &self.given;
        let is_given = |id| given.iter().any(|(known, _)| *known == id);
        self.values.resolve(is_given);
        if !is_given(Id::HttpBind) && self.values.serves_others_without_http() {
            self.remarks.push(HTTP_STAYS_HERE.into());
        }
        let databases = self.values.cluster_databases();
        if databases < self.values.number(Id::ClusterDatabases) {
            self.remarks.push(format!(
                "cluster-databases exceeds `databases`; cluster-port serves {databases}"
            ));
        }
        Settings::new(self.values, self.given, self.remarks, self.file)
    }

    fn put(&mut self, name: &str, text: &str, origin: SettingOrigin) -> Result<(), SettingsError> {
        match self.take(name, text, origin) {
            Ok(()) => Ok(()),
            Err(mistake) => self.refuse(mistake),
        }
    }

    /// Goes on where a lenient builder was asked for.
    fn refuse(&mut self, mistake: SettingsError) -> Result<(), SettingsError> {
        match &mut self.mistakes {
            Some(mistakes) => {
                mistakes.push(mistake);
                Ok(())
            }
            None => Err(mistake),
        }
    }

    fn take(&mut self, name: &str, text: &str, origin: SettingOrigin) -> Result<(), SettingsError> {
        let row = settable(name, &origin)?;
        let text = bare(row, text, &origin);
        if text.is_empty() && matches!(origin, SettingOrigin::Environment(_)) {
            // An empty variable is how many tools write one that is not set.
            return Ok(());
        }
        // `user` and `rename-command` are lists, with an entry on each line.
        let is_secret = row.kind.is_secret() && !matches!(row.id, Id::User | Id::RenameCommand);
        let [bare_secret, ..] = secret_spellings(text);
        let counted = if row.id == Id::ClusterSecret {
            &bare_secret
        } else {
            text
        };
        if let Some(warning) = secret_warning(counted.as_bytes()).filter(|_| is_secret) {
            let name = row.name;
            self.remarks
                .push(format!("setting '{name}' ({origin}) {warning}"));
        }
        // A source replaces what an earlier one said as a whole: no merging across sources.
        let value = row
            .kind
            .parse(text, None)
            .and_then(|value| match row.id {
                Id::Dir if text.is_empty() => Err("expected a directory".into()),
                Id::Unixsocketperm if parse_mode(text).is_none() => {
                    Err("expected an octal number up to 777".into())
                }
                Id::RenameCommand => parse_renames(text).map(|_| value),
                _ => Ok(value),
            })
            .map_err(|reason| SettingsError::refused(row, origin.clone(), text, reason))?;
        let secret = match row.id {
            Id::RequirepassFile => Some(Id::Requirepass),
            Id::ClusterSecretFile => Some(Id::ClusterSecret),
            Id::PeerTlsKeyFilePassFile => Some(Id::PeerTlsKeyFilePass),
            Id::TlsKeyFilePassFile => Some(Id::TlsKeyFilePass),
            Id::TlsClientKeyFilePassFile => Some(Id::TlsClientKeyFilePass),
            _ => None,
        };
        if let Some(secret) = secret.filter(|_| !text.is_empty()) {
            let line = read_secret(Path::new(text))
                .map_err(|reason| SettingsError::refused(row, origin.clone(), text, reason))?;
            self.take(TABLE[secret as usize].name, &line, origin.clone())?;
        }
        self.values.put(row.id, value);
        self.given.retain(|(id, _)| *id != row.id);
        self.given.push((row.id, origin));
        Ok(())
    }
}

/// The secret in a file, or why it cannot be read.
pub fn read_secret(path: &Path) -> Result<String, String> {
    let line = SecretLine::read(path).map_err(|error| error.to_string())?;
    String::from_utf8(line.secret)
        .map_err(|_| "the first line is not valid UTF-8; save the file in UTF-8".into())
}

/// The text without the blanks around it, which are a slip of whoever wrote it. In a secret they may be meant, and in a path where there
/// is such a file.
fn bare<'a>(row: &Row, text: &'a str, origin: &SettingOrigin) -> &'a str {
    let is_meant = match row.kind {
        SettingKind::Secret => true,
        SettingKind::Text => {
            !matches!(origin, SettingOrigin::Environment(_)) || Path::new(text).exists()
        }
        _ => false,
    };
    match is_meant {
        true => text,
        false => text.trim(),
    }
}

/// The row that this source may set under this name.
fn settable(name: &str, origin: &SettingOrigin) -> Result<&'static Row, SettingsError> {
    let row = find(name).ok_or_else(|| SettingsError::unknown(name, origin.clone()))?;
    match row.scope {
        SettingScope::Startup | SettingScope::Live => Ok(row),
        SettingScope::FlagOnly if matches!(origin, SettingOrigin::Flag(_)) => Ok(row),
        SettingScope::FlagOnly => Err(SettingsError::FlagOnly {
            name: row.name,
            origin: origin.clone(),
        }),
        SettingScope::Fixed => Err(SettingsError::Fixed {
            name: row.name,
            origin: origin.clone(),
            doc: row.doc,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path() -> &'static Path {
        Path::new("/etc/ringfort.toml")
    }

    /// A flag is seen by everybody on the machine, and a variable by whoever may ask the process manager.
    #[test]
    fn secrets_come_from_files_and_are_told_nowhere() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        let name = file.to_str().unwrap();
        std::fs::write(&file, "hush hush\r\nfor the cluster in Berlin\n").unwrap();
        let flags = [
            ("requirepass-file", name),
            ("cluster-secret-file", name),
            ("tls-key-file-pass-file", name),
        ];
        let settings = Builder::new()
            .environment(env(&[("RINGFORT_REQUIREPASS", "old")]))
            .and_then(|builder| builder.flags(flags))
            .unwrap()
            .build();
        assert_eq!(settings.live().requirepass, "hush hush");
        assert_eq!(settings.startup().cluster.secret, "hush hush");
        assert!(!settings.listing().contains("hush"));
        std::fs::write(&file, "\nhush").unwrap();
        let refused = |name: &str| {
            let refused = Builder::new().flags([("requirepass-file", name)]).err();
            refused.unwrap().to_string()
        };
        let text = refused(name);
        assert!(
            text.contains("first line") && !text.contains("hush"),
            "{text}"
        );
        assert!(refused("/nowhere/x").contains("/nowhere/x"));
    }

    fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect()
    }

    fn refused(text: &str) -> String {
        match Builder::new().file(path(), text) {
            Ok(_) => panic!("{text} was taken"),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn flags_stand_over_environment_over_file_over_default() {
        let settings = Builder::new()
            .file(path(), "port = 1\nshards = 2\ndatabases = 3\n")
            .unwrap()
            .environment(env(&[("RINGFORT_PORT", "11"), ("RINGFORT_SHARDS", "12")]))
            .unwrap()
            .flags([("port", "111")])
            .unwrap()
            .build();
        let startup = settings.startup();
        assert_eq!(
            (
                startup.port,
                startup.shards,
                startup.databases,
                startup.http_port
            ),
            (111, 12, 3, 2111)
        );
    }

    #[test]
    fn a_file_may_use_the_types_of_toml() {
        let settings = Builder::new()
            .file(
                path(),
                "bind = ['127.0.0.1', \"::1\"]\nmaxmemory = '1gb'\nwal-max-bytes = 33_554_432\nprotected-mode = false\n",
            )
            .unwrap()
            .build();
        let live = settings.live();
        assert_eq!(settings.startup().bind.len(), 2);
        assert_eq!(live.maxmemory_bytes, 1 << 30);
        assert_eq!(live.wal_max_bytes, 32 << 20);
        assert!(!live.protected_mode);
    }

    #[test]
    fn a_refusal_names_setting_origin_and_what_is_allowed() {
        assert_eq!(
            refused("timeout = 5\n\nport = 70000\n"),
            "setting 'port' (/etc/ringfort.toml, line 3) is '70000': argument must be between 0 and 65535 \
             inclusive; allowed: an integer from 0 to 65535"
        );
        assert_eq!(
            refused("prot = 1"),
            "unknown setting 'prot' (/etc/ringfort.toml, line 1); did you mean 'port'?"
        );
        assert!(refused("port = 1.5").contains("'port' (/etc/ringfort.toml, line 1)"));
        assert!(refused("[port]\nx = 1").contains("'port'"));
        assert!(refused("port = ").contains("line 1"));
        assert!(refused("save = ''").contains("compatibility"));
    }

    /// A Service called `ringfort-metrics` beside the pods kept every node from starting.
    #[test]
    fn variables_that_are_no_settings_are_remarked_upon_and_passed_over() {
        let settings = Builder::new()
            .environment(env(&[
                ("RINGFORT_PORT", "tcp://10.0.0.7:6379"),
                ("RINGFORT_HTTP_PORT", "tcp://10.0.0.8:8379"),
                ("RINGFORT_HTTP_SERVICE_HOST", "10.0.0.8"),
                ("RINGFORT_METRICS_PORT_8379_TCP_ADDR", "10.0.0.9"),
                ("RINGFORT_MAXMEMROY", "hush"),
                ("RINGFORT_CONFIG", "/etc/ringfort.toml"),
                ("PATH", "/bin"),
            ]))
            .unwrap()
            .build();
        let startup = settings.startup();
        assert_eq!((startup.port, startup.http_port), (6379, 8379));
        let [links, unknown] = settings.remarks() else {
            panic!("{:?}", settings.remarks());
        };
        for name in ["PORT", "HTTP_PORT", "METRICS_PORT_8379_TCP_ADDR"] {
            assert!(links.contains(&format!("RINGFORT_{name}")), "{links}");
        }
        assert!(links.contains("Kubernetes"), "{links}");
        assert!(unknown.contains("RINGFORT_MAXMEMROY") && unknown.contains("'maxmemory'"));
        assert!(!unknown.contains("hush"), "{unknown}");
    }

    #[test]
    fn blanks_around_a_variable_go_and_an_empty_one_sets_nothing() {
        let from = |variables: &[(&str, &str)]| {
            let file = Builder::new().file(path(), "port = 7\nrequirepass = 'old'\n");
            file.unwrap().environment(env(variables)).unwrap().build()
        };
        let settings = from(&[
            ("RINGFORT_MAXMEMORY", " 2 GB\n"),
            ("RINGFORT_PORT", ""),
            ("RINGFORT_DATABASES", " "),
            ("RINGFORT_REQUIREPASS", ""),
            ("RINGFORT_DIR", " /data/none "),
        ]);
        assert_eq!(settings.live().maxmemory_bytes, 2 << 30);
        assert_eq!(settings.live().requirepass, "old");
        let startup = settings.startup();
        assert_eq!((startup.port, startup.databases), (7, 16));
        assert_eq!(startup.dir, Path::new("/data/none"));
        assert!(settings.remarks().is_empty());
        let settings = from(&[("RINGFORT_REQUIREPASS", "hush\n")]);
        assert_eq!(settings.live().requirepass, "hush\n");
        let [remark] = settings.remarks() else {
            panic!("nothing is said of the line end");
        };
        assert!(remark.contains("RINGFORT_REQUIREPASS") && !remark.contains("hush"));
    }

    #[test]
    fn that_http_is_not_opened_with_the_clients_port_is_remarked_upon() {
        let remarks = |flags: &[(&str, &str)]| {
            let settings = Builder::new().flags(flags.iter().copied());
            settings.unwrap().build().remarks().len()
        };
        assert_eq!(remarks(&[("bind", "127.0.0.1 ::1")]), 0);
        assert_eq!(remarks(&[("bind", "127.0.0.1 10.0.0.1")]), 1);
        assert_eq!(remarks(&[("bind", "*"), ("http-port", "0")]), 0);
        assert_eq!(remarks(&[("bind", "*"), ("http-bind", "127.0.0.1")]), 0);
    }

    #[test]
    fn a_lenient_builder_finds_all_mistakes() {
        let builder = Builder::lenient()
            .file(path(), "port = 70000\nprot = 1\nshards = 7\n")
            .unwrap()
            .flags([("databases", "0")])
            .unwrap();
        let mistakes: Vec<String> = builder.mistakes().iter().map(|m| m.to_string()).collect();
        assert_eq!(mistakes.len(), 3, "{mistakes:?}");
        assert!(mistakes[2].contains("databases"));
        assert_eq!(builder.build().startup().shards, 7);
    }

    #[test]
    fn data_loss_is_accepted_by_flag_alone() {
        assert!(refused("accept-data-loss = true").contains("flag --accept-data-loss"));
        assert!(Builder::new()
            .environment(env(&[("RINGFORT_ACCEPT_DATA_LOSS", "yes")]))
            .is_err());
        let settings = Builder::new()
            .flags([("accept-data-loss", "yes")])
            .unwrap()
            .build();
        assert!(settings.startup().accept_data_loss);
    }

    #[test]
    fn one_thread_per_core_unless_told_otherwise() {
        let settings = Builder::new().build();
        assert!(settings.startup().threads >= 1);
        let settings = Builder::new().flags([("threads", "3")]).unwrap().build();
        assert_eq!(settings.startup().threads, 3);
    }
}
