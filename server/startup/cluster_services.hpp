// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Holds a node's Raft log and engine, peer connections and replicator. A standalone node is a cluster of one that has
/// no peer port.
///
/// At startup, call read_log() to find the last batch known to be committed, replay up to it, then call join() to start
/// replication. If the journal is missing batches, call repair() instead of join() to fetch them from peers.
///
/// Single-threaded until the node starts.

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "cluster/recovery/journal_repair.hpp"
#include "cluster/replicator.hpp"
#include "cluster/stored_log.hpp"
#include "journal/write/recovery.hpp"
#include "runtime/io/tls/tls_network.hpp"
#include "server/config/config.hpp"

namespace lockstep::cluster {

/// Parses "1=10.0.0.1:7100 2=10.0.0.2:7100". All members are voters.
[[nodiscard]] Result<consensus::Membership> parse_members(std::string_view text);

/// Derives the cluster ID from the cluster name. A name of 32 hexadecimal digits is the ID itself.
[[nodiscard]] ClusterId cluster_id_of(const std::string& name);

class ClusterServices {
 public:
  /// Loads the members and credentials.
  [[nodiscard]] static Result<std::unique_ptr<ClusterServices>> make(const NodeConfig& config,
                                                                     const Manifest* manifest = nullptr);

  [[nodiscard]] RecoveryOptions recovery_options(const NodeConfig& config) const;
  [[nodiscard]] const consensus::Membership& initial_members() const { return members_; }

  /// Reads the Raft log from the journal, starting after `snapshot` if given. A standalone node needs none of it.
  /// Peers may fetch only a snapshot that the hard state lists. If `is_unlisted`, Raft gets that one instead.
  /// `saved` is the result of read_saved_log().
  [[nodiscard]] Result<void> read_log(Disk& disk, const Recovered& recovered,
                                      const std::optional<SnapshotManifest>& snapshot, bool is_unlisted,
                                      std::vector<consensus::Entry> saved);
  /// Call after join(), while the node is stopped.
  [[nodiscard]] const consensus::Engine& engine() const { return *engine_; }
  [[nodiscard]] consensus::NodeId self() const { return self_; }
  [[nodiscard]] const StoredLog& stored() const { return stored_; }
  [[nodiscard]] NoOpQueue& no_ops() { return no_ops_; }
  /// Call after join().
  [[nodiscard]] MembershipChanger& changer() { return *changer_; }
  /// Returns true if this start bootstraps a new cluster. Each initial member then creates the first entry locally.
  [[nodiscard]] bool is_bootstrapping() const { return is_initial_member() && hash_secret_ != unknown_hash_secret; }
  /// Sets the hash secret of the genesis record. Call before is_bootstrapping(), join() and repair().
  void set_hash_secret(const HashSecret& secret) { hash_secret_ = secret; }
  /// Returns the hash secret, which may have come from a peer. Call after join(), while the node is stopped.
  [[nodiscard]] const HashSecret& hash_secret() const { return mesh_->hash_secret(); }

  struct Parts {
    io::Network& network;  ///< For peer traffic only.
    Disk& disk;            ///< For blocking calls on any thread.
    JournalWriter& writer;
    BatchPool& pool;
    Sequencer& sequencer;
    ClusterClock& clock;
    SnapshotControl* snapshots;  ///< Null if snapshots are disabled.
    PeerHello hello;             ///< Handshake sent to peers. The caller fills in application, schema_id and genesis.
    JournalPosition committed;
    bool is_log_only = false;  ///< True if the member stores the log but does not execute it.
    Replicator::Options options = {};
  };
  /// Listens for peers and creates the replicator. `config` must match the one passed to make().
  [[nodiscard]] Result<void> join(const NodeConfig& config, const Parts& parts);

  /// Call instead of join() when the journal is missing batches. Listens for peers and creates the JournalRepair.
  [[nodiscard]] Result<void> repair(const NodeConfig& config, io::Network& network, Disk& disk, Recovered recovered,
                                    const PeerHello& hello);

  /// Returns null until join() has been called.
  [[nodiscard]] Replicator* replicator() const { return replicator_.get(); }
  /// Returns null until repair() has been called.
  [[nodiscard]] JournalRepair* journal_repair() const { return repair_.get(); }
  [[nodiscard]] Leadership& leadership() { return leadership_; }
  /// Returns the earliest expiry in the certificate chain as Unix time, or nullopt without TLS.
  [[nodiscard]] std::optional<std::int64_t> certificate_expiry_s() const;
  /// Returns what the members use for mutual TLS, or nullopt without TLS.
  [[nodiscard]] const std::optional<io::TlsCredentials>& credentials() const { return credentials_; }
  /// Reads the TLS files again, for new connections. Thread-safe.
  [[nodiscard]] Result<void> reload_certificate() { return credentials_ ? credentials_->reload() : Result<void>{}; }
  /// Returns this member's entry in [cluster] members. Call after join().
  [[nodiscard]] std::string_view peer_address() const { return mesh_->advertised_address(self_); }
  /// Returns the peer listen address.
  [[nodiscard]] const io::Endpoint& endpoint() const { return endpoint_; }

 private:
  ClusterServices(consensus::NodeId self, consensus::Membership members) : self_(self), members_(std::move(members)) {}
  [[nodiscard]] bool is_initial_member() const {
    return bootstrap_ && !stored_.state.snapshot && stored_.state.entries.empty();
  }
  void start_log_at_end(const Recovered& recovered);
  [[nodiscard]] Result<void> check_log(const std::string& directory) const;
  [[nodiscard]] Result<void> open_mesh(const NodeConfig& config, io::Network& network, const PeerHello& hello,
                                       std::vector<PeerAddress> peers);

  consensus::NodeId self_;
  consensus::Membership members_;  ///< Members listed in the configuration.
  std::optional<MembershipChanger> changer_;
  bool is_standalone_ = false;
  bool bootstrap_ = false;
  bool join_ = false;
  // Describes this program's types, so that an error can say how a peer's types differ.
  const Manifest* manifest_ = nullptr;
  ClusterId cluster_id_;
  ClusterKey key_;
  HashSecret hash_secret_ = unknown_hash_secret;
  StoredLog stored_;
  NoOpQueue no_ops_;
  Leadership leadership_;
  std::unique_ptr<consensus::Engine> engine_;
  std::optional<io::TlsCredentials> credentials_;  ///< Empty without TLS.
  std::unique_ptr<io::TlsNetwork> tls_;
  std::unique_ptr<PeerMesh> mesh_;
  std::unique_ptr<Replicator> replicator_;
  std::unique_ptr<JournalRepair> repair_;
  io::Endpoint endpoint_;
};

}  // namespace lockstep::cluster
