// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ClusterServices: all that a node has more than one that stands alone: who the members are, the log as its journal
/// holds it, the engine, the connections with the peers, and the replicator that drives them. A Node makes it in steps,
/// since each needs what the step before has found: the stored log says how far history may be executed, and the
/// replicator begins where that ended. A journal that lacks batches is mended first, by a JournalRepair in the
/// replicator's place.
///
/// One thread, until the node starts.

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "journal/write/recovery.hpp"
#include "runtime/cluster/repair/journal_repair.hpp"
#include "runtime/cluster/replicator.hpp"
#include "runtime/cluster/stored_log.hpp"
#include "runtime/io/tls/tls_network.hpp"
#include "server/config.hpp"

namespace lockstep::cluster {

/// The members as the configuration has them: "1=10.0.0.1:7100 2=10.0.0.2:7100", all voters.
[[nodiscard]] Result<consensus::Membership> parse_members(std::string_view text);

/// All members derive it from the cluster's name.
[[nodiscard]] ClusterId cluster_id_of(const std::string& name);

class ClusterServices {
 public:
  /// What the configuration says: members, key, engine. An Error (unsupported) when this build has no libraft.
  [[nodiscard]] static Result<std::unique_ptr<ClusterServices>> make(const NodeConfig& config);

  [[nodiscard]] RecoveryOptions recovery_options(const NodeConfig& config) const;
  [[nodiscard]] const consensus::Membership& first_members() const { return members_; }

  /// What the journal holds, behind `snapshot` if there is one. A new cluster's first members begin with one entry that
  /// nobody has to send them.
  [[nodiscard]] Result<void> read_log(Disk& disk, const Recovered& recovered, const SnapshotReader* snapshot);
  [[nodiscard]] const StoredLog& stored() const { return stored_; }
  /// Who the members are, so that operators can change it.
  [[nodiscard]] MembershipChanger& changer() { return changer_; }
  /// The directory is empty, and is to become the beginning of a new cluster.
  [[nodiscard]] bool begins() const { return begin_ && !stored_.state.snapshot && stored_.state.entries.empty(); }

  struct Parts {
    io::Network& network;  ///< for peers only
    Disk& disk;
    JournalWriter& writer;
    BatchPool& pool;
    Sequencer& sequencer;
    SnapshotControl* snapshots;  ///< null: none are made
    PeerHello hello;             ///< application, schema and genesis; the rest is filled in here
    JournalPosition committed;
    bool is_log_only = false;  ///< nothing is executed, and the pool is the replicator's alone
  };
  /// Listens for peers, and is ready to be polled. `config` as for make().
  [[nodiscard]] Result<void> join(const NodeConfig& config, const Parts& parts);

  /// Instead of all that: listens for peers, and is ready to mend the journal by them. `hello` as for join().
  [[nodiscard]] Result<void> repair(const NodeConfig& config, io::Network& network, Disk& disk, Recovered recovered,
                                    const PeerHello& hello);

  /// Null before join().
  [[nodiscard]] Replicator* replicator() const { return replicator_.get(); }
  /// Null but of a member that mends its journal.
  [[nodiscard]] JournalRepair* journal_repair() const { return repair_.get(); }
  [[nodiscard]] Leadership& leadership() { return leadership_; }
  /// When the first certificate expires that peers are shown, in seconds since 1970; nothing without TLS.
  [[nodiscard]] std::optional<std::int64_t> certificate_expiry_s() const;
  /// Where peers connect to this node.
  [[nodiscard]] const io::Endpoint& endpoint() const { return endpoint_; }

 private:
  ClusterServices(consensus::NodeId self, consensus::Membership members)
      : self_(self), members_(std::move(members)), changer_(self) {}
  [[nodiscard]] Result<void> check_log(const std::string& directory) const;
  /// Listens where `newest` has this node, or else the configuration.
  [[nodiscard]] Result<void> open_mesh(const NodeConfig& config, io::Network& network, const PeerHello& hello,
                                       std::vector<PeerAddress> peers, const consensus::Membership& newest);

  consensus::NodeId self_;
  consensus::Membership members_;  ///< of the configuration: those of a log's beginning, and whom a joining node knows
  MembershipChanger changer_;
  bool begin_ = false;
  bool join_ = false;
  ClusterId cluster_id_;
  ClusterKey key_;
  StoredLog stored_;
  Leadership leadership_;
  std::unique_ptr<consensus::Engine> engine_;
  std::optional<io::TlsCredentials> credentials_;  ///< nothing: peers talk in plain
  std::unique_ptr<io::TlsNetwork> tls_;
  std::unique_ptr<PeerMesh> mesh_;
  std::unique_ptr<Replicator> replicator_;
  std::unique_ptr<JournalRepair> repair_;
  io::Endpoint endpoint_;
};

}  // namespace lockstep::cluster
