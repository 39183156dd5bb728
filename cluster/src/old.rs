//! Everything in which the entries of releases before 0.6.0 are applied differently from those of 0.6.0.
//!
//! No node writes such entries any more, but logs and backups have them, and replicas must get the same data from them forever. So
//! a row is never changed, even if its behavior is wrong. No other code may compare a semantics version with one of those releases.
//! A command or value type that was added later is no row: it names its first version in its own declaration.
//!
//! `src/commands/old_entries.txt` has a recorded entry for each row that a command can show. The others have a test that names them.
//! `tests/tidy` checks both rules.

macro_rules! table {
    ($($(#[$doc:meta])* $name:ident before $version:literal;)*) => {
        /// A behavior that only old entries have.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Old {
            $($(#[$doc])* $name,)*
        }

        impl Old {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The first semantics version without it.
            #[inline(always)]
            #[must_use]
            pub const fn end(self) -> u16 {
                match self {
                    $(Self::$name => $version,)*
                }
            }
        }
    };
}

table! {
    // Strings, keys and collections.
    /// BITOP knows no DIFF, DIFF1, ANDOR and ONE.
    BitopHasFourOperations before 3;
    /// BITCOUNT and BITPOS report an invalid range only if they have to use it.
    BitRangesAreCheckedLate before 3;
    /// DUMP and RESTORE use the payloads of Redis 7.2, without streams and deadlines of fields.
    DumpsAreOfRedis7 before 3;
    /// HSCAN knows no NOVALUES.
    HscanHasNoNovalues before 3;
    /// LREM accepts the lowest integer as its count.
    LremTakesAnyCount before 3;
    /// SORT and the bounds of scores accept what C's `strtod` does.
    ScoresAreReadLikeStrtod before 3;
    /// SET knows no IFEQ and its relatives.
    SetHasNoComparison before 3;
    /// GEOSEARCH refuses a repeated FROM or BY option.
    GeoOptionsDoNotRepeat before 6;
    /// SORT and the bounds of scores accept what Redis 8.2 does.
    ScoresAreReadLoosely before 8;
    /// AGGREGATE knows no COUNT.
    ZunionHasNoCount before 8;
    /// SMOVE changes the version of a destination that has the member already.
    SmoveTouchesDestination before 10;
    /// BITFIELD changes the version of its key even if all its writes fail.
    BitfieldAlwaysTouches before 11;
    /// GEOSEARCH knows no BYPOLYGON.
    GeosearchHasNoPolygon before 11;
    /// HSETEX knows no NX and XX.
    HsetexHasNoKeyCondition before 11;
    /// RESTORE refuses the payloads of versions after Redis 8.8.
    RestoreRefusesLaterVersions before 11;
    /// ZSCAN knows no NOSCORES.
    ZscanHasNoNoscores before 11;

    // Streams.
    /// XDELEX and XACKDEL refuse an invalid ID even if the stream or group is missing.
    XdelexParsesIdsFirst before 6;
    /// XGROUP SETID knows no `-` and `+`.
    XgroupSetidTakesNoLimits before 6;
    /// The error for an unbalanced XREADGROUP offers `+` as an ID.
    XreadgroupErrorNamesPlus before 6;
    /// The highest delivery count is increased too.
    DeliveryCountsWrap before 8;
    /// XADD, XINFO and RESTORE know neither idempotent IDs nor released entries.
    StreamsHaveNoIdempotence before 8;
    /// XREADGROUP knows no CLAIM.
    XreadgroupHasNoClaim before 8;
    /// A change of a stream's groups changes the version of its key.
    StreamMetadataTouches before 11;
    /// XREAD knows no MAXCOUNT.
    XreadHasNoMaxcount before 11;

    // JSON.
    /// JSON.ARRINDEX reports a further argument as a syntax error.
    JsonArrindexHasSyntaxError before 9;
    /// JSON.ARRPOP refuses an index that is no integer.
    JsonArrpopNeedsInteger before 9;
    /// JSON.CLEAR ignores further arguments.
    JsonClearTakesAnyArguments before 9;
    /// A path in a filter counts only if it matches exactly one value.
    JsonFilterNeedsOneMatch before 9;
    /// A filter gives booleans no order, and equal containers are also less or equal.
    JsonFilterOrdersOtherwise before 9;
    /// Arithmetic on integers is exact wherever the result fits.
    JsonIntegersAreExact before 9;
    /// A write changes each matched value once, and sees no change of the others.
    JsonMatchesAreIndependent before 9;
    /// A path may have any white space.
    JsonPathsTakeAnyBlank before 9;
    /// JSON.GET takes FORMAT for a path.
    JsonGetHasNoFormat before 10;

    // memcached.
    /// A counter that its increment creates is not reported as new.
    NewCountersLookFetched before 9;
    /// A store with an outdated CAS token sets a new expiry, and forgets who has won the item.
    StaleItemsAreRenewed before 9;

    // Scripts.
    /// With memory full, a script's command is refused even after the script has written.
    FullScriptsStopHalfway before 3;
    /// A script has 100 million instructions, and no garbage collection while it runs.
    ScriptsAreShort before 3;
    /// `redis.REDIS_VERSION` is 7.2.5.
    ScriptsSeeRedis7 before 3;
    /// `os.clock` does not advance in a script that may write.
    ScriptClockStandsStill before 6;
    /// The flag `allow-key-locking` is refused.
    ShebangHasNoKeyLocking before 6;
    /// `redis.REDIS_VERSION` is at most 8.2.3.
    ScriptsSeeRedis82 before 8;
    /// A script cannot call SCAN and RANDOMKEY, even in a group with all keys.
    ScriptsCannotScan before 9;
    /// The errors of scripts call a group a shard.
    ErrorsSayShard before 11;
    /// `pairs` and `next` refuse a table with tables or functions as keys.
    ObjectKeysCannotBeWalked before 11;
    /// `server` is no name for `redis`.
    ScriptsHaveNoServer before 11;
    /// Every replica runs a script to its end, however long it is.
    ScriptsNeedNoVerdict before 11;

    // Groups.
    /// The random numbers of each write are those of the one before it, shifted by one.
    SeedsOverlap before 3;
    /// Writes leave no version. WATCH and CAS tokens use the content, and nothing can be staged.
    KeysHaveNoVersions before 6;
    /// A division or join starts no branch in the history of missing keys.
    JoinsAbortWatches before 10;
    /// A snapshot does not mark the clients' keys that look like internal state.
    KeysAreUnprefixed before 10;

    // The meta group.
    /// Weights ignore memory, and no drain is forced.
    NodesReportNoUsage before 8;
    /// A split is refused.
    ShardsAreNotSplit before 8;
    /// Sharing groups is refused.
    GroupsAreNotShared before 9;
    /// The topology has no history of resets.
    ResetsAreNotCounted before 9;
    /// The topology does not say when a group has restarted empty.
    RestartsAreNotRecorded before 9;
    /// Divisions and joins stay in the topology.
    ChangesAreNotForgotten before 10;
    /// Of two replicas, only one votes.
    PairsHaveOneVoter before 10;
    /// Settings may fill their map.
    SettingsKeepNoReserve before 10;
    /// A stored layout has no effect.
    LayoutsAreIgnored before 11;
}

impl Old {
    /// Whether an entry, snapshot or topology of this semantics version has it.
    #[inline(always)]
    pub fn is_in(self, semantics: impl Into<u32>) -> bool {
        semantics.into() < self.end().into()
    }

    /// The last semantics version that has it, and the first that does not.
    #[must_use]
    pub const fn versions(self) -> [u16; 2] {
        [self.end() - 1, self.end()]
    }
}
