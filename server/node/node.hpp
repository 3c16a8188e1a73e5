// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A complete server: client I/O, request ordering, the journal and actor execution. The clock and I/O are injected, so
/// the same code runs in simulation. open() returns a ServingNode, or a RepairNode if a member's journal has gaps.
///
/// One thread must open, start, poll, stop and destroy the node. failed(), wants_reopening() and the admin endpoints
/// are thread-safe.

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/clock.hpp"
#include "base/error.hpp"
#include "cluster/consensus/engine.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "runtime/io/reactor.hpp"
#include "server/admin/admin_server.hpp"
#include "server/config/config.hpp"
#include "server/startup/node_environment.hpp"

namespace lockstep {

class BackupSource;
struct ClientSockets;
class LockedDirectory;
struct PendingSwitch;
struct RecoveredNode;
struct ReleaseHandover;
class UpgradeAgent;
namespace cluster {
class MembershipChanger;
class Replicator;
}  // namespace cluster

/// Creates the event loop of one client I/O thread. The first one created also handles journal I/O.
using ReactorFactory = std::function<Result<std::unique_ptr<io::Reactor>>(const io::ReactorOptions&)>;

class Node {
 public:
  /// Recovers the data directory, replays the journal and binds the ports. Fails with ErrorCode::diverged if the
  /// replayed state does not match the recorded hashes. Reference and
  /// pointer arguments must outlive the node, except for `handover` (server/startup/release_switch.hpp).
  [[nodiscard]] static Result<std::unique_ptr<Node>> open(const Application& application, const NodeConfig& config,
                                                          Clock& clock, const ReactorFactory& make_reactor,
                                                          const StartProgress& progress = {},
                                                          ReleaseHandover* handover = nullptr);
  virtual ~Node();
  Node(const Node&) = delete;
  Node& operator=(const Node&) = delete;

  /// Returns the poll loops of the node's threads, client I/O threads first. The simulator polls them instead of
  /// calling start().
  [[nodiscard]] virtual std::span<const std::unique_ptr<Runner>> runners() = 0;
  /// Starts or continues the shutdown of a node that the simulator polls. Returns true once stop() may be called.
  [[nodiscard]] virtual bool poll_shutdown() { return true; }

  /// Starts the threads. On a standalone node, overdue timers fire before start() returns or any query is answered.
  virtual void start() = 0;
  /// Stops accepting, completes in-flight requests, closes connections and syncs the journal. Work left after
  /// shutdown_timeout_ms is logged and abandoned. Returns an error if a write failed. Ends the process with status 7
  /// if a thread does not stop, as on a frozen file system.
  [[nodiscard]] virtual Result<void> stop() = 0;

  /// Returns the node's current conditions, without waiting for a stuck thread. It reads the disk only after a failed
  /// write. Thread-safe.
  [[nodiscard]] virtual Symptoms health() const = 0;
  /// Returns true after a fatal error such as a failed write. The node acknowledges nothing more and should be stopped.
  /// A node whose files are gone neither fails nor wants reopening, because its memory may hold the only state.
  [[nodiscard]] virtual bool failed() const = 0;
  [[nodiscard]] virtual const Error& failure() const = 0;

  /// Returns true if the node must restart to continue, for example after a journal repair. Stop and destroy it, then
  /// open a new Node on the same directory.
  [[nodiscard]] virtual bool wants_reopening() const = 0;
  /// Returns true if the reopening must scan all segments, because an old one may be corrupt.
  [[nodiscard]] virtual bool needs_full_scan() const { return true; }
  /// Call instead of stop() once wants_reopening() is true. May leave the clients' sockets for the next Node.
  [[nodiscard]] virtual Result<void> stop_for_reopening(std::vector<ClientSockets>& /*kept*/) { return stop(); }
  /// Saves a corrupt state of which no other node has a copy. Call after stop(), and do not reopen until it succeeds.
  [[nodiscard]] virtual Result<void> keep_only_copy() { return {}; }
  /// Returns the NodeConfig::hash_secret with which to reopen the node. Call after stop().
  [[nodiscard]] virtual HashSecret hash_secret() const { return unknown_hash_secret; }

  /// Returns the NodeConfig::memory_faults with which to reopen the node. Call before start() or after stop().
  [[nodiscard]] virtual MemoryFaults memory_faults() const { return environment_->config.memory_faults; }

  /// Returns the object that runs online upgrades, or null during journal repair.
  [[nodiscard]] virtual UpgradeAgent* upgrades() { return nullptr; }
  /// Call instead of stop() once UpgradeAgent::wants_switch() is true. Also fills `next` with the state and the client
  /// sockets that the next release takes over.
  [[nodiscard]] virtual Result<void> stop_for_switch(PendingSwitch& /*next*/) { return stop(); }

  [[nodiscard]] virtual ClientEndpoints client_endpoints() const { return {}; }
  /// Returns the admin server's address. The port is 0 if the server is disabled.
  [[nodiscard]] virtual io::Endpoint admin_endpoint() const = 0;
  /// Returns a second descriptor of the admin server's socket, for NodeConfig::admin_listener. Without that server, it
  /// is invalid.
  [[nodiscard]] virtual Descriptor copy_admin_listener() const { return {}; }
  /// Returns the functions behind the admin endpoints. They are valid until the node is destroyed.
  [[nodiscard]] virtual AdminHandlers admin_handlers() const = 0;
  /// Returns null during journal repair.
  [[nodiscard]] virtual BackupSource* backup_source() { return nullptr; }
  /// Returns null during journal repair.
  [[nodiscard]] virtual cluster::Replicator* replicator() { return nullptr; }
  /// Reloads the certificates and the admin token, and reopens the actor log. Returns the result of each reload.
  [[nodiscard]] virtual std::vector<Result<void>> reload() = 0;

  /// Returns true if this member stopped applying the log because its state has diverged. It still
  /// stores the log and votes.
  [[nodiscard]] virtual bool is_fenced() const = 0;
  /// Returns the Raft status, or nullopt during journal repair. On a member that has stopped
  /// executing, `applied_index` also counts entries that were stored but not executed.
  [[nodiscard]] virtual std::optional<consensus::Status> consensus_status() const = 0;
  /// Returns the object that accepts membership changes, or null if consensus_status() is empty. Thread-safe.
  [[nodiscard]] virtual cluster::MembershipChanger* membership_changer() const = 0;

  /// Returns a log line with the recovered position and the thread layout.
  [[nodiscard]] virtual std::string summary() const = 0;

 protected:
  Node();

  /// Returns the time that threads have to stop and close the journal.
  [[nodiscard]] std::int64_t join_timeout_ms() const;
  /// Ends the process unless the result is destroyed within `timeout_ms`, because joining a thread that waits for a
  /// frozen file system blocks forever. The next start recovers as after a crash.
  [[nodiscard]] PeriodicThread shutdown_deadline(std::int64_t timeout_ms) const;

 private:
  // The base class owns these, so they outlive every component of the derived class.
  std::unique_ptr<NodeEnvironment> environment_;
  std::unique_ptr<LockedDirectory> directory_;
};

/// Node::open() calls one of these functions. `env` must outlive the node.
[[nodiscard]] Result<std::unique_ptr<Node>> open_serving_node(const NodeEnvironment& env, RecoveredNode recovered,
                                                              ReleaseHandover& handover);
[[nodiscard]] Result<std::unique_ptr<Node>> open_repair_node(const NodeEnvironment& env, RecoveredNode recovered);

}  // namespace lockstep
