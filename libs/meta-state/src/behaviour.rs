//! How `apply` differs between feature levels. Logs of any level may still be replayed, because a quiet partition
//! writes no checkpoint, and a delegation keeps the level of its grant. They must lead to the same bytes as ever.

/// Something that `apply` does only from a feature level on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// `RENAME_EXCHANGE` works across partitions.
    ExchangesAcrossPartitions,
    /// The steps that move a file are sent beside the deciding one.
    ParallelSteps,
    /// The extended attributes with ACLs are accepted and interpreted.
    Acls,
    /// An append that its client has acknowledged keeps the client's time.
    AppendTimes,
    /// Directories can have quotas.
    TreeQuotas,
    /// Usage is counted for each user and group.
    OwnerQuotas,
    /// What a revoked delegate sends late is merged.
    Merges,
    /// Commits may carry staged data, and packs merge adjacent extents.
    Staging,
    /// Stored replies are bounded in bytes.
    BoundedReplies,
    /// The last fence of a session also stops its transactions.
    FinalFences,
    /// A merge spares what others have changed, and brings removed directories back.
    SparingMerges,
    /// A truncation sets `trunc_seq` to its time, so that a commit can name a time, too.
    TruncationStamps,
    /// An early purge of the trash leaves directories for last.
    TrashSparesDirectories,
}

impl Behaviour {
    /// The first feature level that has it.
    pub const fn level(self) -> u32 {
        match self {
            Behaviour::ExchangesAcrossPartitions | Behaviour::ParallelSteps => 4,
            Behaviour::Acls | Behaviour::AppendTimes | Behaviour::TreeQuotas => 5,
            Behaviour::OwnerQuotas => 8,
            Behaviour::Merges => 10,
            Behaviour::Staging => 12,
            Behaviour::BoundedReplies => 13,
            Behaviour::FinalFences | Behaviour::SparingMerges => 14,
            Behaviour::TruncationStamps => 16,
            Behaviour::TrashSparesDirectories => 17,
        }
    }
}
