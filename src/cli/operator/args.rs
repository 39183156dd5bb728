//! Names, flags and help texts of the admin commands.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{value_parser, Arg, ArgAction, ArgMatches, Command};

use ringfort_backup::{BackupOptions, Follow, RestorePoint};

use super::backup::{parse_restore_point, BackupOrder, AT_HELP};
use super::failure::EXIT_CODES;
use super::kubernetes::{PodEnd, ACCOUNT};
use super::text::parse_duration;
use super::{config, target, Format, Leave, OperatorCommand, OperatorTarget, Order};

const WATCH_DEFAULT: &str = "2";
const VERIFY_WITHIN: &str = "1h";
const SPLIT_WITHIN: &str = "10m";
const SLOT_MAX: i64 = 16_383;
/// Maximum number of nodes that a plan may add.
const ADDED_MAX: i64 = 1000;
const LOST_MAX: usize = 1000;

/// All admin subcommands.
pub(crate) fn commands() -> [Command; 11] {
    [
        status(),
        top(),
        shards(),
        shard(),
        node(),
        plan(),
        rebalance(),
        verify(),
        recover(),
        backup(),
        kubernetes(),
    ]
}

/// A subcommand with the common help layout: purpose, examples, exit codes.
fn command(name: &'static str, about: &'static str, example: &'static str) -> Command {
    let short = format!("Example:\n{example}");
    Command::new(name)
        .about(about)
        .after_long_help(format!("{short}\n\n{EXIT_CODES}"))
        .after_help(short)
}

/// A subcommand that connects to a cluster.
fn asking(name: &'static str, about: &'static str, example: &'static str) -> Command {
    target::add_flags(command(name, about, example))
}

fn family(name: &'static str, about: &'static str, example: &'static str) -> Command {
    asking(name, about, example)
        .subcommand_required(true)
        .arg_required_else_help(true)
}

fn status() -> Command {
    asking(
        "status",
        "Show cluster health, nodes and replica moves",
        "  ringfort status\n  ringfort status --watch 5\n  ringfort status --check -o json --http host1:8379,host2:8379",
    )
    .arg(
        Arg::new("watch")
            .long("watch")
            .value_name("SECONDS")
            .num_args(0..=1)
            .default_missing_value(WATCH_DEFAULT)
            .value_parser(value_parser!(u16).range(1..=3600))
            .help("Refresh until interrupted [default: every 2 seconds]"),
    )
    .arg(
        Arg::new("check")
            .long("check")
            .action(ArgAction::SetTrue)
            .conflicts_with("watch")
            .help("Exit with 1 if the cluster has a problem"),
    )
    .arg(output())
}

fn top() -> Command {
    asking(
        "top",
        "Show live throughput, latency, memory and the busiest shards; q quits, s sorts",
        "  ringfort top --http host1:8379",
    )
}

fn shards() -> Command {
    asking(
        "shards",
        "List all shards, or show the replicas of one",
        "  ringfort shards\n  ringfort shards 17",
    )
    .arg(
        number("shard")
            .required(false)
            .help("Show the replicas of this shard"),
    )
    .arg(output())
}

fn shard() -> Command {
    family(
        "shard",
        "Manage a single shard",
        "  ringfort shard transfer 17 3f2a91b0\n  ringfort shard split 17",
    )
    .subcommand(
        command(
            "split",
            "Split a shard in two, on the nodes that hold it; shards cannot be merged again",
            "  ringfort shard split 17\n  ringfort shard split 17 --at 4480",
        )
        .arg(number("shard").help("Shard number"))
        .arg(
            Arg::new("at")
                .long("at")
                .value_name("SLOT")
                .value_parser(value_parser!(u16).range(0..=SLOT_MAX))
                .help("First slot of the new shard [default: the slot that best halves the data]"),
        )
        .arg(
            Arg::new("timeout")
                .long("timeout")
                .value_name("DURATION")
                .value_parser(parse_duration)
                .default_value(SPLIT_WITHIN)
                .help("Maximum time to wait; the split continues afterwards"),
        )
        .arg(output()),
    )
    .subcommand(
        command(
            "transfer",
            "Transfer leadership of a shard to a node that has a voting replica",
            "  ringfort shard transfer 17 3f2a91b0\n  ringfort shard transfer 17 host2:6379",
        )
        .arg(number("shard").help("Shard number"))
        .arg(node_argument())
        .arg(output()),
    )
}

fn node() -> Command {
    let example = "  ringfort node list\n  ringfort node remove 3f2a91b0\n\nTo add a node, start it with --join.";
    family("node", "List, inspect, drain and remove nodes", example)
        .subcommand(command("list", "List the nodes", "  ringfort node list").arg(output()))
        .subcommand(
            command("show", "Show the details of a node", "  ringfort node show 3f2a91b0\n  ringfort node show host2:6379")
                .arg(node_argument())
                .arg(output()),
        )
        .subcommand(leave(command(
            "remove",
            "Drain a node and remove it permanently; safe to rerun if interrupted",
            "  ringfort plan remove 3f2a91b0\n  ringfort node remove 3f2a91b0\n  ringfort node remove host2:6379 --timeout 2h",
        )))
        .subcommand(leave(command(
            "drain",
            "Move all replicas off a node for maintenance, keeping it in the cluster",
            "  ringfort node drain 3f2a91b0\n  ringfort node undrain 3f2a91b0",
        )))
        .subcommand(
            command("undrain", "Allow a drained node to host replicas again", "  ringfort node undrain 3f2a91b0")
                .arg(node_argument())
                .arg(output()),
        )
}

fn leave(command: Command) -> Command {
    command
        .arg(node_argument())
        .arg(
            Arg::new("force")
                .long("force")
                .action(ArgAction::SetTrue)
                .help(
                    "Proceed even if too few nodes remain, or they have no room for some replicas",
                ),
        )
        .arg(
            Arg::new("no-wait")
                .long("no-wait")
                .action(ArgAction::SetTrue)
                .help("Start the drain and return without waiting"),
        )
        .arg(
            Arg::new("timeout")
                .long("timeout")
                .value_name("DURATION")
                .value_parser(parse_duration)
                .help("Maximum time to wait (90s, 10m, 2h); the drain continues afterwards"),
        )
}

fn plan() -> Command {
    let example = "  ringfort plan add --count 2\n  ringfort plan remove 3f2a91b0";
    family(
        "plan",
        "Preview the replica moves that a change would cause",
        example,
    )
    .subcommand(
        command(
            "add",
            "Preview adding nodes",
            "  ringfort plan add\n  ringfort plan add --count 2 --weight 200 --zone b",
        )
        .arg(
            Arg::new("count")
                .long("count")
                .value_name("NUMBER")
                .value_parser(value_parser!(u16).range(1..=ADDED_MAX))
                .default_value("1")
                .help("Number of nodes to add"),
        )
        .arg(
            Arg::new("weight")
                .long("weight")
                .value_name("NUMBER")
                .value_parser(value_parser!(u16).range(1..))
                .default_value("100")
                .help("Their --weight"),
        )
        .arg(
            Arg::new("zone")
                .long("zone")
                .value_name("ZONE")
                .default_value("")
                .help("Their --zone"),
        )
        .arg(output()),
    )
    .subcommand(
        command(
            "remove",
            "Preview removing a node",
            "  ringfort plan remove 3f2a91b0",
        )
        .arg(node_argument())
        .arg(
            Arg::new("force")
                .long("force")
                .action(ArgAction::SetTrue)
                .help("Plan the removal as with `node remove --force`"),
        )
        .arg(output()),
    )
    .subcommand(
        command(
            "replicas",
            "Preview `config set replicas`",
            "  ringfort plan replicas 2",
        )
        .arg(
            Arg::new("count")
                .required(true)
                .value_name("NUMBER")
                .value_parser(value_parser!(u8).range(1..))
                .help("Replicas per shard"),
        )
        .arg(output()),
    )
}

/// The subcommands of `ringfort config` that connect to a cluster.
pub(crate) fn config_commands() -> [Command; 3] {
    let words = |help| Arg::new("words").required(true).num_args(1..).help(help);
    let get = asking(
        "get",
        "Show live settings with each node's value and its source",
        "  ringfort config get\n  ringfort config get 'maxmemory*' -o json",
    )
    .arg(
        Arg::new("pattern")
            .value_name("NAME")
            .value_parser(NonEmptyStringValueParser::new())
            .default_value("*")
            .help("Name of a live setting, or a glob pattern"),
    );
    let set = asking(
        "set",
        "Set live settings for all nodes, including those that restart or join later",
        "  ringfort config set maxmemory 2gb maxmemory-policy allkeys-lru",
    )
    .arg(
        words("Name and value pairs, applied atomically")
            .value_name("NAME VALUE")
            .allow_negative_numbers(true),
    );
    let unset = asking(
        "unset",
        "Remove cluster values; each node reverts to its start-up value",
        "  ringfort config unset maxmemory",
    )
    .arg(words("Names of live settings").value_name("NAME"));
    [get, set, unset].map(|command| command.arg(output()))
}

fn rebalance() -> Command {
    asking(
        "rebalance",
        "Rebalance replicas and leaders more evenly than automatic placement does",
        "  ringfort rebalance\n  ringfort status --watch",
    )
    .arg(output())
}

fn verify() -> Command {
    asking(
        "verify",
        "Check that the replicas of each shard are identical, by comparing digests",
        "  ringfort verify\n  ringfort verify 17",
    )
    .arg(
        number("shard")
            .required(false)
            .help("Check only this shard"),
    )
    .arg(
        Arg::new("timeout")
            .long("timeout")
            .value_name("DURATION")
            .value_parser(parse_duration)
            .default_value(VERIFY_WITHIN)
            .help("Maximum time to wait"),
    )
    .arg(output())
}

fn recover() -> Command {
    asking(
        "recover",
        "Recover from a permanent loss of quorum using the surviving replicas; may lose data",
        "  ringfort recover --lost 3f2a91b0 --lost 5e1c77aa                       (dry run)\n  \
         ringfort recover --lost 3f2a91b0 --lost 5e1c77aa --accept-data-loss",
    )
    .arg(
        Arg::new("lost")
            .long("lost")
            .value_name("NODE")
            .value_parser(NonEmptyStringValueParser::new())
            .num_args(1..)
            .action(ArgAction::Append)
            .value_delimiter(',')
            .required(true)
            .help("A permanently lost node; repeat for every lost node"),
    )
    .arg(
        Arg::new("accept-data-loss")
            .long("accept-data-loss")
            .action(ArgAction::SetTrue)
            .help("Confirm that acknowledged writes may be lost"),
    )
    .arg(output())
}

fn backup() -> Command {
    asking(
        "backup",
        "Take a consistent online backup of the whole cluster",
        "  ringfort backup /backups\n  ringfort backup /backups --follow --keep 7d\n  ringfort backup list /backups",
    )
    .args_conflicts_with_subcommands(true)
    .subcommand_negates_reqs(true)
    .arg(place())
    .arg(
        Arg::new("follow")
            .long("follow")
            .action(ArgAction::SetTrue)
            .help("Also back up every later change, for point-in-time recovery, until Ctrl-C or SIGTERM"),
    )
    .arg(
        Arg::new("allow-stale")
            .long("allow-stale")
            .action(ArgAction::SetTrue)
            .conflicts_with("follow")
            .help("If shards have no leader, save the copies that can be reached, and mark the backup as stale"),
    )
    .arg(
        Arg::new("every")
            .long("every")
            .value_name("DURATION")
            .value_parser(parse_duration)
            .requires("follow")
            .default_value("24h")
            .help("Interval between full backups"),
    )
    .arg(
        Arg::new("keep")
            .long("keep")
            .value_name("DURATION")
            .value_parser(parse_duration)
            .requires("follow")
            .default_value("168h")
            .help("Retention period; files needed only for older points in time are deleted"),
    )
    .subcommand(
        command(
            "list",
            "List the backups and the restorable time ranges, after checking that no file is missing",
            "  ringfort backup list /backups",
        )
        .arg(place())
        .arg(
            Arg::new("no-check")
                .long("no-check")
                .action(ArgAction::SetTrue)
                .help("Do not read the log; show only the ranges that the backups claim to cover"),
        )
        .arg(output()),
    )
    .subcommand(
        command(
            "verify",
            "Verify a backup by reading it in full, and report its contents",
            "  ringfort backup verify /backups\n  ringfort backup verify /backups --at 2026-12-20T14:03:07Z",
        )
        .arg(place())
        .arg(at_arg()),
    )
}

fn place() -> Arg {
    Arg::new("place")
        .value_name("LOCATION")
        .required(true)
        .value_parser(value_parser!(PathBuf))
        .help("Backup location: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX")
}

fn at_arg() -> Arg {
    Arg::new("at")
        .long("at")
        .value_name("TIME")
        .value_parser(parse_restore_point)
        .help(format!(
            "{AT_HELP} [default: the newest full backup, and the whole log]"
        ))
}

fn output() -> Arg {
    Arg::new("output")
        .short('o')
        .long("output")
        .value_name("FORMAT")
        .value_parser(["text", "json"])
        .default_value("text")
        .help("Output format; json prints the HTTP API response unchanged")
}

fn node_argument() -> Arg {
    Arg::new("node")
        .value_name("NODE")
        .required(true)
        .value_parser(NonEmptyStringValueParser::new())
        .help("Node ID, ID prefix, HOST, or HOST:PORT of one of the node's ports")
}

fn kubernetes() -> Command {
    let example = "  ringfort kubernetes pre-stop --timeout 20m";
    family(
        "kubernetes",
        "Lifecycle hooks for the pods of a StatefulSet",
        example,
    )
    .subcommand(
        command(
            "pre-stop",
            "preStop hook: remove this node from the cluster if a scale-down is deleting its pod",
            example,
        )
        .arg(
            Arg::new("timeout")
                .long("timeout")
                .value_name("DURATION")
                .value_parser(parse_duration)
                .help("Maximum time to wait for the node to drain (90s, 10m, 2h)"),
        )
        .arg(
            Arg::new("force")
                .long("force")
                .action(ArgAction::SetTrue)
                .help("Remove the node as `node remove --force` does"),
        )
        .arg(
            Arg::new("account")
                .long("account")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .default_value(ACCOUNT)
                .help("Directory with the service account's token, namespace and CA certificate"),
        ),
    )
}

fn number(name: &'static str) -> Arg {
    Arg::new(name)
        .value_name("SHARD")
        .required(true)
        .value_parser(value_parser!(u32))
}

/// The command that was given, if it is one of these.
pub(crate) fn from_matches(
    matches: &ArgMatches,
    env: &[(OsString, OsString)],
) -> Option<Result<OperatorCommand, String>> {
    let (name, matches) = matches.subcommand()?;
    let (order, matches) = match (name, matches.subcommand()) {
        ("shard" | "node" | "plan" | "backup" | "kubernetes", Some((second, matches))) => {
            (order(name, second, matches)?, matches)
        }
        ("config", Some((second, matches))) => match config_order(second, matches) {
            Ok(order) => (order, matches),
            Err(error) => return Some(Err(error)),
        },
        _ => (order(name, "", matches)?, matches),
    };
    let format = match matches.try_get_one::<String>("output") {
        Ok(Some(format)) if format == "json" => Format::Json,
        _ => Format::Text,
    };
    Some(
        OperatorTarget::read(matches, env).map(|target| OperatorCommand {
            target,
            format,
            order,
        }),
    )
}

fn order(first: &str, second: &str, matches: &ArgMatches) -> Option<Order> {
    let flag = |name| matches.get_flag(name);
    let shard = || matches.get_one::<u32>("shard").copied();
    let node = || text(matches, "node");
    Some(match (first, second) {
        ("status", _) => Order::Status {
            watch: matches
                .get_one::<u16>("watch")
                .map(|seconds| Duration::from_secs((*seconds).into())),
            is_check: flag("check"),
        },
        ("top", _) => Order::Top,
        ("shards", _) => Order::Shards { shard: shard() },
        ("shard", "transfer") => Order::Transfer {
            shard: shard()?,
            to: node(),
        },
        ("shard", "split") => Order::Split {
            shard: shard()?,
            at: matches.get_one("at").copied(),
            within: *matches.get_one("timeout")?,
        },
        ("node", "list") => Order::NodeList,
        ("node", "show") => Order::NodeShow { node: node() },
        ("node", "remove") => Order::NodeRemove(leaving(matches)),
        ("node", "drain") => Order::NodeDrain(leaving(matches)),
        ("node", "undrain") => Order::NodeUndrain { node: node() },
        ("plan", "add") => Order::PlanAdd {
            count: *matches.get_one("count")?,
            weight: *matches.get_one("weight")?,
            zone: text(matches, "zone"),
        },
        ("plan", "remove") => Order::PlanRemove {
            node: node(),
            is_forced: flag("force"),
        },
        ("plan", "replicas") => Order::PlanReplicas {
            count: *matches.get_one("count")?,
        },
        ("rebalance", _) => Order::Rebalance,
        ("verify", _) => Order::Verify {
            shard: shard(),
            within: *matches.get_one("timeout")?,
        },
        ("recover", _) => Order::Recover {
            lost: matches
                .get_many::<String>("lost")?
                .take(LOST_MAX)
                .cloned()
                .collect(),
            has_consent: flag("accept-data-loss"),
        },
        ("kubernetes", "pre-stop") => Order::PreStop(PodEnd {
            account: matches.get_one::<PathBuf>("account")?.clone(),
            is_forced: flag("force"),
            within: matches.get_one::<Duration>("timeout").copied(),
        }),
        ("backup", second) => Order::Backup(backup_order((first, second), matches)?),
        _ => return None,
    })
}

fn config_order(name: &str, matches: &ArgMatches) -> Result<Order, String> {
    let words = || -> Vec<String> {
        let words = matches.get_many::<String>("words");
        words.into_iter().flatten().cloned().collect()
    };
    Ok(match name {
        "set" => Order::ConfigSet {
            set: config::pairs(&words())?,
        },
        "unset" => Order::ConfigUnset { names: words() },
        _ => Order::ConfigGet {
            pattern: text(matches, "pattern"),
        },
    })
}

fn backup_order(names: (&str, &str), matches: &ArgMatches) -> Option<BackupOrder> {
    let place = matches.get_one::<PathBuf>("place")?.clone();
    Some(match names {
        ("backup", "list") => BackupOrder::List {
            place,
            is_checked: !matches.get_flag("no-check"),
        },
        ("backup", "verify") => BackupOrder::Verify {
            place,
            point: matches
                .get_one::<RestorePoint>("at")
                .copied()
                .unwrap_or_default(),
        },
        _ => BackupOrder::Make {
            place,
            options: BackupOptions {
                follow: matches.get_flag("follow").then_some(Follow {
                    every: *matches.get_one("every")?,
                    keep: *matches.get_one("keep")?,
                }),
                scratch: None,
                allows_stale: matches.get_flag("allow-stale"),
            },
        },
    })
}

fn leaving(matches: &ArgMatches) -> Leave {
    Leave {
        node: text(matches, "node"),
        is_forced: matches.get_flag("force"),
        waits: !matches.get_flag("no-wait"),
        within: matches.get_one::<Duration>("timeout").copied(),
    }
}

fn text(matches: &ArgMatches, name: &str) -> String {
    matches.get_one::<String>(name).cloned().unwrap_or_default()
}
