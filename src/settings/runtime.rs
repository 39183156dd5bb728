//! The settings of a running node: an immutable part, and a live part that `CONFIG SET` replaces
//! atomically.

use super::error::{RewriteError, SetError, SettingOrigin};
use super::glob;
use super::kind::SettingValue;
use super::listing;
use super::per_database::check_databases;
use super::rewrite;
use super::table::{find, Id, Row, SettingScope, TABLE};
use super::tls::{TlsLoader, TlsSettings, TlsSwitch};
use super::values::{Live, Startup, Values, HIDDEN};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

mod shared;

pub use shared::{find_live, revision_name, Named, ValueSource};

/// All settings of a node. Workers read them through a [`LiveView`], which takes no lock while nothing changes.
pub struct Settings {
    startup: Arc<Startup>,
    /// Grows by one with each change of `live`.
    version: AtomicU64,
    live: RwLock<Arc<Live>>,
    state: Mutex<State>,
    file: Option<PathBuf>,
    /// Where the values came from that were set at the start.
    given: Vec<(Id, SettingOrigin)>,
    remarks: Vec<String>,
    /// So many clients fit, whatever `maxclients` is wanted to be.
    clients_max: OnceLock<u32>,
    /// Unset if no port uses TLS.
    tls_loader: OnceLock<TlsLoader>,
}

/// What `CONFIG` reads and changes.
struct State {
    /// The values in force.
    values: Values,
    /// The values with which the node was started.
    started: Values,
    /// Given at the start, or written by an earlier `CONFIG REWRITE`.
    explicit: Vec<Id>,
    /// Changed by `CONFIG SET` on this node, and not by the cluster since.
    local: Vec<Id>,
    cluster: shared::ClusterValues,
}

impl Settings {
    pub(super) fn new(
        values: Values,
        given: Vec<(Id, SettingOrigin)>,
        remarks: Vec<String>,
        file: Option<PathBuf>,
    ) -> Self {
        let explicit = given.iter().map(|(id, _)| *id).collect();
        Self {
            startup: Arc::new(Startup::from_values(&values)),
            version: AtomicU64::new(1),
            live: RwLock::new(Arc::new(Live::from_values(&values))),
            state: Mutex::new(State {
                started: values.clone(),
                values,
                explicit,
                local: Vec::new(),
                cluster: shared::ClusterValues::default(),
            }),
            file,
            given,
            remarks,
            clients_max: OnceLock::new(),
            tls_loader: OnceLock::new(),
        }
    }

    /// The same settings with another default for `dir`. For a node that has not started yet.
    #[must_use]
    pub fn with_default_dir(self, dir: &Path) -> Self {
        if self.origin(Id::Dir).is_some() {
            return self;
        }
        let mut values = self.state().values.clone();
        values.put(Id::Dir, SettingValue::Text(dir.display().to_string()));
        Self::new(values, self.given, self.remarks, self.file)
    }

    /// `maxclients` is lowered to `clients_max` if need be, and CONFIG SET refuses more from now on. To be called once; gives what was wanted.
    pub fn bound_clients(&self, clients_max: u32) -> u32 {
        let _ = self.clients_max.set(clients_max);
        let mut state = self.state();
        let wanted = state.values.number(Id::Maxclients) as u32;
        if clients_max < wanted {
            let mut values = state.values.clone();
            self.fit_clients(&mut values);
            self.take(&mut state, values);
        }
        wanted
    }

    /// Lowers `maxclients` to the number of clients that fit.
    fn fit_clients(&self, values: &mut Values) {
        if let Some(max) = self.clients_max.get() {
            let fitting = values.number(Id::Maxclients).min((*max).into());
            values.put(Id::Maxclients, SettingValue::Number(fitting));
        }
    }

    /// From now on, a `CONFIG SET` of a TLS setting succeeds only if `loader` does. To be called once.
    pub fn load_tls_with(&self, loader: TlsLoader) {
        let _ = self.tls_loader.set(loader);
    }

    /// The TLS settings as they are now. [`Startup::tls`] has their initial values.
    pub fn tls(&self) -> TlsSettings {
        TlsSettings::from_values(&self.state().values)
    }

    /// Reads the TLS files if `rows` has a TLS setting, even one whose value stays: a renewal hook
    /// sets the same path again.
    fn load_tls(&self, rows: &[&Row], values: &Values) -> Result<Option<TlsSwitch>, SetError> {
        let row = rows.iter().find(|row| row.is_tls());
        let load = |(row, loader): (&&Row, &TlsLoader)| {
            loader(TlsSettings::from_values(values)).map_err(|reason| {
                let reason = format!("Unable to update TLS configuration. {reason}");
                refused(row, row.name, &reason)
            })
        };
        row.zip(self.tls_loader.get()).map(load).transpose()
    }

    /// What holds from start to end.
    pub fn startup(&self) -> &Arc<Startup> {
        &self.startup
    }

    /// What holds now.
    pub fn live(&self) -> Arc<Live> {
        self.live
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Changes with every `CONFIG SET`.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The configuration file the node was started with.
    pub fn file(&self) -> Option<&PathBuf> {
        self.file.as_ref()
    }

    /// What whoever set all this should know, a line each; no reason not to start.
    pub fn remarks(&self) -> &[String] {
        &self.remarks
    }

    /// Every setting with its value and where that was set at the start, as a TOML file that sets the same. Secrets are not shown.
    pub fn listing(&self) -> String {
        listing::render(&self.state().values, &self.given)
    }

    /// Where a setting was given at the start, if it was.
    pub fn origin(&self, id: Id) -> Option<&SettingOrigin> {
        let mut given = self.given.iter();
        given
            .find(|(known, _)| *known == id)
            .map(|(_, origin)| origin)
    }

    /// Names and values that match any of the patterns, each name once. A plain name is given back as asked.
    pub fn get<P: AsRef<[u8]>>(&self, patterns: &[P]) -> Vec<(String, String)> {
        let state = self.state();
        let mut found: Vec<(String, String)> = Vec::new();
        for pattern in patterns.iter().map(AsRef::as_ref) {
            if !glob::is_pattern(pattern) {
                let name = String::from_utf8_lossy(pattern);
                if let Some(row) = find(&name) {
                    add(&mut found, &name, &state.values, row);
                }
                continue;
            }
            for row in TABLE {
                for name in [Some(row.name), row.alias].into_iter().flatten() {
                    if glob::matches_in_any_case(pattern, name.as_bytes()) {
                        add(&mut found, name, &state.values, row);
                    }
                }
            }
        }
        found
    }

    /// Changes all of the named settings on this node, or none when one of them is refused. Those that
    /// [`Settings::shared_among`] returns go to the cluster instead.
    pub fn set(&self, pairs: &[(&str, &str)]) -> Result<(), SetError> {
        let mut state = self.state();
        let (rows, values) = self.changed(&state, pairs)?;
        if let Some(switch) = self.load_tls(&rows, &values)? {
            switch();
        }
        self.take(&mut state, values);
        for row in rows {
            if row.is_mutable() && !state.local.contains(&row.id) {
                state.local.push(row.id);
            }
        }
        Ok(())
    }

    /// Refuses start-up values that name a database which the node does not have.
    ///
    /// # Errors
    /// With a message for the operator.
    pub fn check_databases(&self) -> Result<(), String> {
        let values = &self.state().values;
        TABLE.iter().try_for_each(|row| {
            check_databases(&row.kind, values.get(row.id), values.number(Id::Databases))
                .map_err(|reason| format!("setting '{}': {reason}", row.name))
        })
    }

    /// The named rows, and all values as they would be.
    fn changed(
        &self,
        state: &State,
        pairs: &[(&str, &str)],
    ) -> Result<(Vec<&'static Row>, Values), SetError> {
        let rows = changeable(pairs, &state.values)?;
        let mut values = state.values.clone();
        for (row, (name, text)) in rows.iter().zip(pairs) {
            if row.scope == SettingScope::Fixed {
                continue;
            }
            if row.kind.is_secret() && *text == HIDDEN {
                // From a CONFIG GET: whoever puts that back would lock everybody out.
                return Err(refused(
                    row,
                    name,
                    "this is the placeholder for a hidden value",
                ));
            }
            let value = row
                .kind
                .parse(text, Some(values.get(row.id)))
                .map_err(|reason| refused(row, name, &reason))?;
            check_databases(&row.kind, &value, values.number(Id::Databases))
                .map_err(|reason| refused(row, name, &reason))?;
            values.put(row.id, value);
        }
        if let Some(row) = rows.iter().find(|row| row.id == Id::Maxclients) {
            self.check_clients(row, values.number(Id::Maxclients) as u32)?;
        }
        Ok((rows, values))
    }

    fn check_clients(&self, row: &Row, wanted: u32) -> Result<(), SetError> {
        match self.clients_max.get() {
            Some(max) if *max < wanted => {
                let reason = format!("The operating system is not able to handle the specified number of clients, try with {max}");
                Err(refused(row, row.name, &reason))
            }
            _ => Ok(()),
        }
    }

    fn take(&self, state: &mut State, values: Values) {
        let live = Arc::new(Live::from_values(&values));
        state.values = values;
        *self.live.write().unwrap_or_else(PoisonError::into_inner) = live;
        // After the new values are there: whoever sees the new version finds at least them.
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Writes what holds now into the configuration file.
    pub fn rewrite(&self) -> Result<(), RewriteError> {
        let path = self.file.as_ref().ok_or(RewriteError::NoFile)?;
        let mut state = self.state();
        for id in TABLE.iter().map(|row| row.id) {
            let is_set = state.local.contains(&id) || state.cluster.has(id);
            if is_set && !state.explicit.contains(&id) {
                state.explicit.push(id);
            }
        }
        rewrite::rewrite(path, &state.values, |row| state.explicit.contains(&row.id))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn add(found: &mut Vec<(String, String)>, name: &str, values: &Values, row: &Row) {
    if !found
        .iter()
        .any(|(known, _)| known.eq_ignore_ascii_case(name))
    {
        found.push((name.to_string(), values.shown(row)));
    }
}

/// The rows of the named settings, when all may be changed and none stands twice.
fn changeable(pairs: &[(&str, &str)], values: &Values) -> Result<Vec<&'static Row>, SetError> {
    let mut rows: Vec<&'static Row> = Vec::with_capacity(pairs.len());
    let mut names: Vec<&str> = Vec::with_capacity(pairs.len());
    for (asked, text) in pairs {
        let name = *asked;
        let row = find(name).ok_or_else(|| SetError::Unknown(name.to_string()))?;
        match row.scope {
            SettingScope::Live => {}
            // Test suites and tools set these to what they already are.
            SettingScope::Fixed if values.text(row).eq_ignore_ascii_case(text) => {}
            SettingScope::Fixed => {
                let reason = format!(
                    "this server supports only '{}': {}",
                    values.text(row),
                    row.doc
                );
                return Err(refused(row, name, &reason));
            }
            SettingScope::Startup | SettingScope::FlagOnly => {
                return Err(refused(row, name, "can't set immutable config"))
            }
        }
        let name = asked_name(row, name);
        if names.contains(&name) {
            return Err(SetError::Refused {
                name: asked.to_string(),
                reason: "duplicate parameter".into(),
            });
        }
        names.push(name);
        rows.push(row);
    }
    Ok(rows)
}

fn refused(row: &Row, name: &str, reason: &str) -> SetError {
    SetError::Refused {
        name: asked_name(row, name).into(),
        reason: reason.into(),
    }
}

/// The name or the alias, whichever was asked for, as the table writes it.
fn asked_name(row: &Row, name: &str) -> &'static str {
    match row.alias {
        Some(alias) if alias.eq_ignore_ascii_case(name) => alias,
        _ => row.name,
    }
}

/// A reader's own copy of the live settings: asking whether it is current costs one load.
pub struct LiveView {
    settings: Arc<Settings>,
    version: u64,
    live: Arc<Live>,
}

impl LiveView {
    pub fn new(settings: Arc<Settings>) -> Self {
        let version = settings.version();
        let live = settings.live();
        Self {
            settings,
            version,
            live,
        }
    }

    /// Takes up what changed since the last call; call once a turn. Says whether anything did.
    pub fn refresh(&mut self) -> bool {
        let version = self.settings.version();
        if version == self.version {
            return false;
        }
        self.version = version;
        self.live = self.settings.live();
        true
    }

    /// Whether nothing has changed since [`LiveView::refresh`] was called last.
    #[inline]
    pub fn is_current(&self) -> bool {
        self.settings.version() == self.version
    }

    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }
}

impl std::ops::Deref for LiveView {
    type Target = Live;
    fn deref(&self) -> &Live {
        &self.live
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Builder, MaxmemoryPolicy};

    fn settings() -> Settings {
        Builder::new().build()
    }

    fn get(settings: &Settings, pattern: &str) -> Vec<(String, String)> {
        settings.get(&[pattern])
    }

    fn refusal(settings: &Settings, pairs: &[(&str, &str)]) -> String {
        settings.set(pairs).unwrap_err().to_string()
    }

    #[test]
    fn several_settings_change_together_or_not_at_all() {
        let settings = settings();
        settings
            .set(&[("maxmemory", "1gb"), ("maxmemory-policy", "allkeys-lru")])
            .unwrap();
        let live = settings.live();
        assert_eq!(live.maxmemory_bytes, 1 << 30);
        assert_eq!(live.maxmemory_policy, MaxmemoryPolicy::AllkeysLru);
        assert_eq!(
            refusal(&settings, &[("maxmemory", "5"), ("hz", "x")]),
            "ERR CONFIG SET failed (possibly related to argument 'hz') - argument couldn't be parsed into an integer"
        );
        assert_eq!(settings.live().maxmemory_bytes, 1 << 30);
    }

    #[test]
    fn refusals_carry_the_words_of_redis() {
        let settings = settings();
        for (pairs, expected) in [
            (
                &[("FOO", "1")][..],
                "ERR Unknown option or number of arguments for CONFIG SET - 'FOO'",
            ),
            (
                &[("DataBases", "3")],
                "ERR CONFIG SET failed (possibly related to argument 'databases') - can't set immutable config",
            ),
            (
                &[("hz", "1"), ("HZ", "2")],
                "ERR CONFIG SET failed (possibly related to argument 'HZ') - duplicate parameter",
            ),
            (
                &[("HASH-max-ziplist-entries", "x")],
                "ERR CONFIG SET failed (possibly related to argument 'hash-max-ziplist-entries') - argument couldn't be parsed into an integer",
            ),
        ] {
            assert_eq!(refusal(&settings, pairs), expected);
        }
    }

    /// A program that puts back what CONFIG GET has shown would have made that the password.
    #[test]
    fn a_password_is_not_shown_and_what_is_shown_is_no_password() {
        let settings = settings();
        let shown = || get(&settings, "requirepass").remove(0).1;
        assert_eq!(shown(), "");
        settings.set(&[("requirepass", "let me in")]).unwrap();
        assert_eq!(shown(), "(hidden)");
        let refusal = refusal(&settings, &[("requirepass", "(hidden)")]);
        assert!(
            refusal.ends_with("is the placeholder for a hidden value"),
            "{refusal}"
        );
        settings.set(&[("requirepass", "")]).unwrap();
        assert_eq!(shown(), "");
    }

    #[test]
    fn compatibility_rows_take_the_value_they_have_and_no_other() {
        let settings = settings();
        settings
            .set(&[("save", ""), ("appendonly", "yes")])
            .unwrap();
        assert!(refusal(&settings, &[("save", "900 1")]).contains("argument 'save'"));
        assert_eq!(
            get(&settings, "save"),
            [("save".to_string(), String::new())]
        );
    }

    #[test]
    fn appendonly_and_appendfsync_follow_durability() {
        for (durability, appendonly, appendfsync) in [
            ("always", "yes", "always"),
            ("everysec", "yes", "everysec"),
            ("none", "no", "no"),
        ] {
            let settings = Builder::new()
                .flags([("durability", durability)])
                .unwrap()
                .build();
            assert_eq!(get(&settings, "appendonly")[0].1, appendonly);
            assert_eq!(get(&settings, "appendfsync")[0].1, appendfsync);
        }
    }

    #[test]
    fn get_answers_names_patterns_and_aliases() {
        let settings = settings();
        assert_eq!(
            get(&settings, "PORT"),
            [("PORT".to_string(), "6379".to_string())]
        );
        assert_eq!(get(&settings, "nothing"), []);
        let names: Vec<_> = get(&settings, "hash-max-?????????value")
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        assert_eq!(names, ["hash-max-listpack-value"]);
        assert_eq!(get(&settings, "Hash-max-zip*").len(), 2);
        assert_eq!(settings.get(&["port", "po?t", "PORT"]).len(), 1);
    }

    #[test]
    fn output_limits_merge_into_those_that_hold() {
        let settings = settings();
        settings
            .set(&[("client-output-buffer-limit", "normal 1mb 2mb 3")])
            .unwrap();
        assert_eq!(
            get(&settings, "client-output-buffer-limit")[0].1,
            "normal 1048576 2097152 3 slave 268435456 67108864 60 pubsub 33554432 8388608 60"
        );
    }

    #[test]
    fn no_more_clients_are_allowed_than_fit() {
        let settings = settings();
        assert_eq!(settings.bound_clients(160), 10_000);
        assert_eq!(settings.live().maxclients, 160);
        assert_eq!(
            refusal(&settings, &[("maxclients", "161"), ("timeout", "5")]),
            "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is not able to handle the specified number of clients, try with 160"
        );
        assert_eq!(settings.live().timeout_seconds, 0);
        settings.set(&[("maxclients", "159")]).unwrap();
        assert_eq!(get(&settings, "maxclients")[0].1, "159");
    }

    #[test]
    fn a_view_notices_a_change_once() {
        let settings = Arc::new(settings());
        let mut view = LiveView::new(settings.clone());
        assert!(!view.refresh());
        settings.set(&[("timeout", "5")]).unwrap();
        assert_eq!(view.timeout_seconds, 0);
        assert!(view.refresh());
        assert_eq!(view.timeout_seconds, 5);
        assert!(!view.refresh());
    }
}
