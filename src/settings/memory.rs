//! Detects the memory available to this process, and derives the limit for client buffers. Linux
//! only.

use std::fs::read_to_string;
use std::path::Path;

/// No limit of clients' memory is lower, as in Redis: nobody could speak to the server any more.
const CLIENTS_BYTES_MIN: u64 = 128 << 10;
/// The part of the machine's memory that clients may hold together where nobody has said how much.
const CLIENTS_PART: u64 = 4;
/// The part of a container's limit, in hundredths, that data may take where nobody has said how much. A quarter is for clients, and the rest
/// for the program, its log and what the allocator cannot use.
pub(super) const DATA_PERCENT: u64 = 60;
/// The percentage of a machine's memory that the cache profile takes for data. Lower than in a container: the system and other programs need some.
const CACHE_PERCENT: u64 = 50;

/// `maxmemory-clients`: how much all clients may hold together. Negative: so many hundredths of `maxmemory`, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientsLimit(pub(super) i64);

impl ClientsLimit {
    /// Whether it equals the default, a quarter of the available memory.
    pub fn is_default(self) -> bool {
        self.0 == clients_bytes_by_default()
    }

    /// In bytes, by the `maxmemory` that holds; none where there is no limit.
    #[inline]
    pub fn bytes(self, maxmemory_bytes: u64) -> Option<u64> {
        let bytes = bytes_or_part(self.0, maxmemory_bytes);
        (bytes > 0).then_some(bytes.max(CLIENTS_BYTES_MIN))
    }
}

/// A number of bytes, or if it is negative a percentage of `whole`.
#[inline]
pub(super) fn bytes_or_part(number: i64, whole: u64) -> u64 {
    let part = || (u128::from(whole) * u128::from(number.unsigned_abs()) / 100) as u64;
    u64::try_from(number).unwrap_or_else(|_| part())
}

/// `maxmemory-clients` where nobody has set it; 0 where the machine's memory is not known.
pub(super) fn clients_bytes_by_default() -> i64 {
    static BYTES: std::sync::OnceLock<i64> = std::sync::OnceLock::new();
    *BYTES
        .get_or_init(|| i64::try_from(available_memory_bytes() / CLIENTS_PART).unwrap_or(i64::MAX))
}

/// The memory limit of the container, or else the machine's memory; 0 if that is unknown.
pub fn available_memory_bytes() -> u64 {
    container_limit().unwrap_or_else(physical_memory_bytes)
}

/// `maxmemory` where nobody has set it: with a limit of the container the kernel would end the process otherwise. 0, for none, where there is no such limit.
pub(super) fn data_bytes_by_default() -> i64 {
    container_limit().map_or(0, |limit| (limit / 100 * DATA_PERCENT) as i64)
}

/// `maxmemory` of the cache profile: as without a profile where a container has a limit, else a part of the machine's memory; 0 where that is unknown.
pub fn cache_bytes() -> u64 {
    match data_bytes_by_default() {
        0 => physical_memory_bytes() / 100 * CACHE_PERCENT,
        bytes => bytes as u64,
    }
}

/// Bytes of physical memory of this machine; 0 where it does not tell.
pub fn physical_memory_bytes() -> u64 {
    let meminfo = read_to_string("/proc/meminfo").unwrap_or_default();
    let total = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.split_ascii_whitespace().next())
        .and_then(|kib| kib.parse::<u64>().ok());
    total.unwrap_or(0) * 1024
}

/// What the control groups of this process leave it, where that is less than the machine has. systemd's MemoryMax is one too.
fn container_limit() -> Option<u64> {
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = group_limit(Path::new("/sys/fs/cgroup"), &groups)?;
    (limit < physical_memory_bytes()).then_some(limit)
}

/// The lowest limit of the groups and of those around them, in both versions of control groups. `groups` is as in /proc/self/cgroup. Within a container
/// its own group may be at the root, whatever that says.
fn group_limit(root: &Path, groups: &str) -> Option<u64> {
    let limits = |controller: &str, file: &str| {
        let own = groups.lines().find_map(|line| {
            let (_, named) = line.split_once(':')?;
            named.strip_prefix(controller)?.strip_prefix(":/")
        });
        let around = Path::new(own.unwrap_or_default()).ancestors();
        let texts =
            around.map(|group| read_to_string(root.join(controller).join(group).join(file)));
        let limits = texts.filter_map(|text| text.ok()?.trim().parse::<u64>().ok());
        limits.min()
    };
    let both = [
        limits("", "memory.max"),
        limits("memory", "memory.limit_in_bytes"),
    ];
    both.into_iter().flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_clients_is_that_of_redis() {
        for (limit, maxmemory, expected) in [
            (0, 1 << 30, None),
            (5 << 20, 0, Some(5 << 20)),
            (1, 0, Some(128 << 10)),
            (-10, 1_000 << 20, Some(100 << 20)),
            // A part of no limit is none.
            (-10, 0, None),
        ] {
            assert_eq!(ClientsLimit(limit).bytes(maxmemory), expected);
        }
    }

    #[test]
    fn clients_may_hold_a_part_of_the_memory_by_default() {
        let bytes = clients_bytes_by_default();
        assert!(bytes > 1 << 20 && (bytes as u64) < physical_memory_bytes());
    }

    #[test]
    fn the_lowest_limit_of_the_groups_around_counts() {
        let files = [
            ("v2/memory.max", "max"),
            ("v2/pod/memory.max", "300"),
            ("v2/pod/own/memory.max", "400"),
            ("v1/memory/memory.limit_in_bytes", "9223372036854771712"),
            ("v1/memory/pod/memory.limit_in_bytes", "200\n"),
        ];
        let dir = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let file = dir.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        let limit = |root: &str, groups| group_limit(&dir.path().join(root), groups);
        assert_eq!(limit("v2", "0::/pod/own\n"), Some(300));
        assert_eq!(limit("v2", "0::/\n"), None);
        assert_eq!(limit("v2/pod/own", "0::/\n"), Some(400));
        assert_eq!(limit("v1", "4:memory:/pod/own\n0::/\n"), Some(200));
        // As containers see it whose own group is mounted at the root.
        assert_eq!(
            limit("v1", "4:memory:/elsewhere\n"),
            Some(9223372036854771712)
        );
        assert_eq!(limit("none", ""), None);
    }
}
