//! `restore --with-users` and `--with-settings`: selects the users and settings to restore and
//! sends them over the client port.

use ringfort_backup::{SavedConfig, SavedUser};
use ringfort_import::{Answer, Duplex, LinkError, ServerLink};
use ringfort_settings::{find, Id, Named};

use crate::import::{EXIT_REFUSED, EXIT_UNKNOWN};
use crate::operator::text::counted;
use crate::print::{complain, print};

/// The message, and the exit code.
type RestoreFailure = (String, u8);

/// These describe the machines or the network of the old cluster. On another one they could evict keys or refuse clients.
const OF_THE_MACHINES: [Id; 10] = [
    Id::Maxmemory,
    Id::MaxmemoryClients,
    Id::DatabaseMaxmemory,
    Id::WalMaxBytes,
    Id::IoUring,
    Id::ProtectedMode,
    Id::Masteruser,
    Id::Masterauth,
    Id::TlsReplication,
    Id::TlsCluster,
];

/// The flags.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConfigFlags {
    pub users: bool,
    pub settings: bool,
    pub replaces: bool,
}

/// The users of the target.
struct TargetUsers {
    /// Excludes `default` if it is unmodified.
    existing: Vec<Vec<u8>>,
    /// The one that this command is logged in as.
    own: Vec<u8>,
}

/// What will be sent.
#[derive(Default)]
pub(crate) struct ConfigRestore {
    config_flags: ConfigFlags,
    settings: Vec<Named>,
    /// The client's own user is the last.
    users: Vec<SavedUser>,
    /// Printed for the operator after the restore.
    notes: Vec<String>,
}

impl ConfigRestore {
    /// Changes nothing. Fails if the client may not read the target's users.
    pub fn plan(
        saved: SavedConfig,
        config_flags: ConfigFlags,
        connect: impl Fn() -> Result<Box<dyn Duplex>, RestoreFailure>,
    ) -> Result<Self, RestoreFailure> {
        let mut plan = Self {
            config_flags,
            ..Self::default()
        };
        let users = (saved.users.len(), "user", "users", config_flags.users);
        let settings = (
            saved.settings.len(),
            "setting",
            "settings",
            config_flags.settings,
        );
        for (count, one, many, is_wanted) in [users, settings] {
            if count > 0 && !is_wanted {
                let count = counted(count as u64, one, many);
                let note =
                    format!("the backup also has {count}, which only --with-{many} restores");
                plan.notes.push(note);
            }
        }
        if config_flags.settings {
            plan.choose_settings(saved.settings);
        }
        if config_flags.users {
            let target = TargetUsers::read(&mut ServerLink::new(connect()?));
            let target = target
                .map_err(|(error, _)| (format!("{error}. Nothing was changed"), EXIT_REFUSED))?;
            plan.choose_users(saved.users, &target);
        }
        Ok(plan)
    }

    fn choose_settings(&mut self, saved: Vec<Named>) {
        for (name, value) in saved {
            match find(&name).filter(|row| OF_THE_MACHINES.contains(&row.id)) {
                None => self.settings.push((name, value)),
                Some(row) => {
                    let value = if row.kind.is_secret() {
                        "(hidden)"
                    } else {
                        &value
                    };
                    self.notes.push(format!(
                        "{name} was {value:?} and is not restored, because it is machine-specific; set it with `ringfort config set`"
                    ));
                }
            }
        }
    }

    fn choose_users(&mut self, saved: Vec<SavedUser>, target: &TargetUsers) {
        let is_new =
            |user: &SavedUser| self.config_flags.replaces || !target.existing.contains(&user.name);
        let (mut users, kept): (Vec<_>, Vec<_>) = saved.into_iter().partition(is_new);
        if !kept.is_empty() {
            let names: Vec<_> = kept.iter().map(|user| shown(&user.name)).collect();
            let names = names.join(", ");
            let note = format!("existing users are unchanged (--replace overwrites them): {names}");
            self.notes.push(note);
        }
        if let Some(position) = users.iter().position(|user| user.name == target.own) {
            let has_administrator = users.iter().any(|user| user.is_administrator);
            let own = users.remove(position);
            let name = shown(&own.name);
            self.notes.push(match has_administrator {
                true => format!("user {name}, which this command has used, now has the passwords and permissions from the backup"),
                false => format!("user {name} is unchanged: this command uses it, and none of the restored users could administer the cluster"),
            });
            users.extend(has_administrator.then_some(own));
        }
        self.users = users;
    }

    /// Sends it, unless keys are missing: the restore must then stay repeatable with the same credentials.
    pub fn apply(
        self,
        has_all_keys: bool,
        connect: impl Fn() -> Result<Box<dyn Duplex>, RestoreFailure>,
    ) -> Result<(), RestoreFailure> {
        if self.config_flags.users || self.config_flags.settings {
            if !has_all_keys {
                let text = "users and settings were not restored, because keys were refused";
                return Err((text.into(), EXIT_REFUSED));
            }
            let sent = self.send(&mut ServerLink::new(connect()?));
            sent.map_err(|(error, code)| {
                let rest = "The keys are restored, but not all users and settings; it is safe to rerun the command.";
                (format!("{error}\n{rest}"), code)
            })?;
        }
        for note in &self.notes {
            complain(format_args!("ringfort: {note}"));
        }
        Ok(())
    }

    fn send(&self, link: &mut ServerLink) -> Result<(), RestoreFailure> {
        let report = |count: usize, one, many| {
            let printed = print(&format!("{} restored\n", counted(count as u64, one, many)));
            printed.map_err(|error| (error.to_string(), EXIT_REFUSED))
        };
        if !self.settings.is_empty() {
            // One command, so that they change together or not at all.
            let mut words: Vec<&[u8]> = vec![b"CONFIG", b"SET", b"SCOPE", b"CLUSTER"];
            let pairs = self.settings.iter();
            words.extend(pairs.flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]));
            ask(link, &words, "cannot restore the settings")?;
        }
        if self.config_flags.settings {
            report(self.settings.len(), "setting", "settings")?;
        }
        for user in &self.users {
            let mut words: Vec<&[u8]> = vec![b"ACL", b"SETUSER", &user.name, b"reset"];
            let rules = user.rules.split(|byte| *byte == b' ');
            words.extend(rules.filter(|rule| !rule.is_empty()));
            ask(
                link,
                &words,
                &format!("cannot restore user {}", shown(&user.name)),
            )?;
        }
        if self.config_flags.users {
            report(self.users.len(), "user", "users")?;
        }
        Ok(())
    }
}

impl TargetUsers {
    fn read(link: &mut ServerLink) -> Result<Self, RestoreFailure> {
        let mut texts = |words: &[&[u8]]| ask(link, words, "cannot read the users of the cluster");
        let mut existing = texts(&[b"ACL", b"USERS"])?;
        let default = texts(&[b"ACL", b"GETUSER", b"default"])?;
        let has = |word: &&str| default.iter().any(|text| text == word.as_bytes());
        if ["on", "nopass", "+@all", "~*"].iter().all(has) {
            existing.retain(|name| name != b"default");
        }
        let own = texts(&[b"ACL", b"WHOAMI"])?.pop().unwrap_or_default();
        Ok(Self { existing, own })
    }
}

/// The strings in the reply to a command. `failure` prefixes the error message.
fn ask(
    link: &mut ServerLink,
    words: &[&[u8]],
    failure: &str,
) -> Result<Vec<Vec<u8>>, RestoreFailure> {
    let broken = |error: LinkError| (format!("{failure}: {error}"), EXIT_UNKNOWN);
    let mut texts = Vec::new();
    for answer in link.ask_for_list(words).map_err(broken)? {
        match answer {
            Answer::Text(text) => texts.push(text),
            Answer::Error(error) => {
                let is_unknown = error.starts_with("UNKNOWN");
                let code = if is_unknown {
                    EXIT_UNKNOWN
                } else {
                    EXIT_REFUSED
                };
                return Err((format!("{failure}: {error}"), code));
            }
            _ => {}
        }
    }
    Ok(texts)
}

fn shown(name: &[u8]) -> String {
    name.escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_user_is_restored_last_and_only_if_somebody_can_still_administer_the_cluster() {
        let chosen = |saved: &[(&str, bool)], existing: &[&str], replaces: bool| {
            let saved = saved.iter().map(|(name, is_administrator)| SavedUser {
                name: name.as_bytes().to_vec(),
                rules: Vec::new(),
                is_administrator: *is_administrator,
            });
            let target = TargetUsers {
                existing: existing.iter().map(|it| it.as_bytes().to_vec()).collect(),
                own: b"me".to_vec(),
            };
            let mut plan = ConfigRestore::default();
            plan.config_flags.replaces = replaces;
            plan.choose_users(saved.collect(), &target);
            let names: Vec<_> = plan.users.iter().map(|user| shown(&user.name)).collect();
            names.join(" ")
        };
        let saved = [("me", false), ("boss", true), ("app", false)];
        assert_eq!(chosen(&saved, &["me", "app"], false), "boss");
        assert_eq!(chosen(&saved, &["me", "app"], true), "boss app me");
        assert_eq!(
            chosen(&[("me", false), ("app", false)], &["me"], true),
            "app"
        );
        assert_eq!(chosen(&[("me", true)], &["me"], true), "me");
    }
}
