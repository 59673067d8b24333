//! The servers of one datacenter: membership, leaders, locks, snapshots, and faults of their machines.

mod auto_join;
mod backups;
mod coordinates;
mod disks;
mod leaders;
mod locks;
mod membership;
mod minority_partition;
mod partitions;
mod raft_operations;
mod random_faults;
mod relocation;
mod replacement;
mod request_limits;
mod second_clusters;
mod sessions;
mod sites;
mod snapshots;
