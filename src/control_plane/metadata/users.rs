//! ACL commands that change users, which the meta leader executes for clients of any node, and this
//! node's ACL file.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tokio::task::spawn_blocking;

use ringfort_node::api::{OperatorRequest, Packed};
use ringfort_node::auth::logins::hashing;
use ringfort_node::auth::users::{file, Hashing, StoredUsers, User};
use ringfort_node::peer::PeerLogin;
use ringfort_node::Local;
use ringfort_node::Shared;
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_settings::{read_text, PasswordHash, Settings};

use super::functions::submit;

const UNCHANGED: &str =
    "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";

const HASHING_BUSY: &str = "too many passwords are waiting to be hashed: try again later";

/// Runs an ACL command, and returns the reply once all nodes have the change. Only hashes of
/// passwords leave this node.
pub async fn change(local: &Local, args: &OwnedArgs) -> Vec<u8> {
    let shared = &local.shared;
    let path = PathBuf::from(&shared.settings.startup().acl_file);
    let is = |word: &[u8]| args.as_args().at(1).eq_ignore_ascii_case(word);
    let done = match () {
        () if is(b"save") => save(shared, path).await,
        () if is(b"load") => match hashed(shared, from_file).await {
            Ok(text) => return load(shared, text).await,
            Err(error) => Err(format!("{error}. {UNCHANGED}")),
        },
        () => match without_passwords(shared, args).await {
            Ok(words) => return submit_command(shared, words).await,
            Err(refusal) => return refusal,
        },
    };
    match done {
        Ok(()) => b"+OK\r\n".to_vec(),
        Err(error) => format!("-ERR {error}\r\n").into_bytes(),
    }
}

/// The command with its passwords hashed, or the error reply.
async fn without_passwords(shared: &Shared, args: &OwnedArgs) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let (users, hashing, args) = (shared.users_now(), hashing(&shared.settings), args.clone());
    let made = move || users.without_passwords(&args.as_args(), &hashing);
    let made = shared.users.logins.offload(made).await;
    match made {
        Some(Ok(words)) => Ok(words),
        Some(Err(error)) => {
            let mut reply = Vec::new();
            error.write(&mut Reply::new(&mut reply, Proto::Resp2));
            Err(reply)
        }
        None => Err(format!("-ERR {HASHING_BUSY}\r\n").into_bytes()),
    }
}

async fn submit_command(shared: &Shared, words: Vec<Vec<u8>>) -> Vec<u8> {
    let command = words.into_iter().map(Packed).collect();
    submit(shared, OperatorRequest::Users { command }, "the users").await
}

/// Replaces all users with those in `text`.
async fn load(shared: &Shared, text: Vec<u8>) -> Vec<u8> {
    submit_command(shared, vec![b"ACL".to_vec(), b"LOAD".to_vec(), text]).await
}

/// Sets `requirepass`: the only password of the user `default`, or none if it is empty.
pub async fn change_password(local: &Local, password: &str) -> Vec<u8> {
    match password_request(&local.shared, password).await {
        Ok(request) => submit(&local.shared, request, "the users").await,
        Err(refusal) => refusal,
    }
}

/// The request for [`change_password`], with the password hashed; or the error reply.
pub(crate) async fn password_request(
    shared: &Shared,
    password: &str,
) -> Result<OperatorRequest, Vec<u8>> {
    let rule = match password {
        "" => "nopass".into(),
        password => format!(">{password}"),
    };
    let args = OwnedArgs::new(["ACL", "SETUSER", "default", "resetpass", &rule]);
    let words = without_passwords(shared, &args).await?;
    let command = words.into_iter().map(Packed).collect();
    Ok(OperatorRequest::Users { command })
}

/// Gives the cluster this node's configured users, if it has none yet. From then on, only the
/// cluster's users apply.
///
/// # Errors
/// The users cannot be read, or the cluster rejects them.
pub async fn load_initial_users(shared: &Shared) -> Result<(), String> {
    load_if_first(shared).await?;
    shared.users.assume(StoredUsers::default());
    Ok(())
}

async fn load_if_first(shared: &Shared) -> Result<(), String> {
    let startup = shared.settings.startup();
    if startup.acl_file.is_empty() && startup.users.is_empty() {
        return Ok(());
    }
    let text = hashed(shared, from_settings).await?;
    if !shared.topology.current().users.is_empty() {
        tracing::info!(
            "the cluster already has users; ignoring those in this node's configuration"
        );
        return Ok(());
    }
    let reply = load(shared, text).await;
    match reply.strip_prefix(b"-") {
        None => Ok(()),
        // All founders of a cluster load their users at the same time.
        Some(_) if !shared.topology.current().users.is_empty() => Ok(()),
        Some(error) => Err(format!(
            "the cluster rejected the configured users: {}",
            String::from_utf8_lossy(error).trim_end()
        )),
    }
}

/// Reads the users of `aclfile` or `user`, for [`NodeUsers::assume`](ringfort_node::auth::users::NodeUsers::assume).
///
/// # Errors
/// The reason for which the node cannot start.
pub fn configured_users(settings: &Settings) -> Result<StoredUsers, String> {
    let users = from_settings(settings, &fast_hashing(settings))?;
    Ok(StoredUsers::from_file(&users))
}

/// The login among those users with which a new node can join a cluster that has a password. If they have only hashes, it is
/// one that other founders with these hashes accept.
pub fn configured_login(settings: &Settings) -> Option<PeerLogin> {
    let text = match settings.startup().acl_file.as_str() {
        "" => user_lines(settings),
        path => read_text(Path::new(path)).ok()?,
    };
    let login = file::unrestricted_login(&text, &fast_hashing(settings));
    let login = login.map(|(name, password)| PeerLogin {
        name,
        password: password.into(),
    });
    login.or_else(|| PeerLogin::of_founder(&file::hashes(&text)))
}

/// For hashes that are never stored. A slow hash for each password would delay the start.
fn fast_hashing(settings: &Settings) -> Hashing {
    Hashing {
        kind: PasswordHash::Sha256,
        ..hashing(settings)
    }
}

/// The setting `user` in the format of an ACL file.
fn user_lines(settings: &Settings) -> Vec<u8> {
    let lines = settings.startup().users.lines();
    lines
        .flat_map(|it| format!("user {it}\n").into_bytes())
        .collect()
}

/// Runs `read` on the thread that hashes passwords. Returns the users in the format of an ACL file.
async fn hashed(
    shared: &Shared,
    read: fn(&Settings, &Hashing) -> Result<Vec<User>, String>,
) -> Result<Vec<u8>, String> {
    let settings = shared.settings.clone();
    let read = move || read(&settings, &hashing(&settings));
    let users = shared
        .users
        .logins
        .offload(read)
        .await
        .ok_or(HASHING_BUSY)??;
    Ok(file::written(users.iter()))
}

/// The users that the node starts with.
fn from_settings(settings: &Settings, hashing: &Hashing) -> Result<Vec<User>, String> {
    let startup = settings.startup();
    match (startup.acl_file.as_str(), startup.users.as_str()) {
        ("", _) => file::read(&user_lines(settings), hashing)
            .map_err(|error| format!("setting 'user', text {error}")),
        (_, "") => from_file(settings, hashing),
        _ => Err("users are given by 'user' and by 'aclfile': leave one of them out".into()),
    }
}

fn from_file(settings: &Settings, hashing: &Hashing) -> Result<Vec<User>, String> {
    let path = &settings.startup().acl_file;
    let text = read_text(Path::new(path)).map_err(|error| format!("{path}: {error}"))?;
    file::read(&text, hashing).map_err(|error| format!("{path}:{error}"))
}

async fn save(shared: &Shared, path: PathBuf) -> Result<(), String> {
    let text = shared.users_now().written();
    let write = move || {
        let written = replace(&path, &text);
        written.map_err(|error| format!("{}: {error}", path.display()))
    };
    spawn_blocking(write)
        .await
        .unwrap_or_else(|error| Err(error.to_string()))
}

/// Replaces a file atomically.
fn replace(path: &Path, text: &[u8]) -> std::io::Result<()> {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let new = PathBuf::from(name);
    let mut options = std::fs::File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&new)?;
    file.write_all(text)?;
    // The file holds password hashes, so keep its permissions.
    if let Ok(before) = std::fs::metadata(path) {
        file.set_permissions(before.permissions())?;
    }
    file.sync_all()?;
    std::fs::rename(&new, path)?;
    // Sync the directory too: the rename is not durable until its entry is.
    std::fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
