// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A complete node: journal, executors, perimeters, sequencer and their threads. The clock and I/O are injected, so the
/// same code runs in simulation.
///
/// One thread must open, start, poll, stop and destroy the node. failed(), wants_reopening() and the admin endpoints
/// are thread-safe.

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/clock.hpp"
#include "base/error.hpp"
#include "consensus/engine.hpp"
#include "lockstep/application.hpp"
#include "lockstep/resp.hpp"
#include "runtime/io/reactor.hpp"
#include "server/config.hpp"

namespace lockstep {

namespace cluster {
class MembershipChanger;
}

/// Called by open() once per perimeter. The first reactor also handles journal I/O.
using ReactorFactory = std::function<Result<std::unique_ptr<io::Reactor>>()>;

/// Reports replay progress on the thread that calls open(). Returning false cancels startup: open() fails with
/// ErrorCode::incomplete and leaves the directory as a crash would.
using StartProgress = std::function<bool(std::uint64_t seq, std::uint64_t last_seq)>;

class Node {
 public:
  /// Recovers the data directory, replays the journal and binds the ports. Fails with ErrorCode::diverged if the state
  /// differs from the hash log. `resp` is null without Redis support. Reference and pointer arguments must outlive the
  /// node.
  [[nodiscard]] static Result<std::unique_ptr<Node>> open(const Application& application, const resp::Application* resp,
                                                          const NodeConfig& config, Clock& clock,
                                                          const ReactorFactory& make_reactor,
                                                          const StartProgress& progress = {});
  ~Node();
  Node(const Node&) = delete;
  Node& operator=(const Node&) = delete;

  /// Polls each agent once on the calling thread and returns the work count. Simulators use this instead of start().
  /// Requires the layout "one".
  int poll_once();

  void start();
  /// Stops accepting, completes in-flight requests, closes connections and syncs the journal. Work left after
  /// shutdown_timeout_ms is logged and abandoned. Returns an error if a write failed.
  [[nodiscard]] Result<void> stop();

  /// Returns true after a fatal error such as a failed write. The node acknowledges nothing more and should be stopped.
  [[nodiscard]] bool failed() const;
  [[nodiscard]] const Error& failure() const;

  /// Returns true if the node must restart to continue, for example after a journal repair. Stop and destroy it, then
  /// open a new Node on the same directory.
  [[nodiscard]] bool wants_reopening() const;

  [[nodiscard]] const io::Endpoint& native_endpoint() const;
  /// Port 0 when RESP is not served.
  [[nodiscard]] const io::Endpoint& resp_endpoint() const;
  /// Port 0 when there is no admin address.
  [[nodiscard]] io::Endpoint admin_endpoint() const;

  /// Returns true if this member diverged from the majority. A fenced member stores the log and votes but does not
  /// execute.
  [[nodiscard]] bool is_fenced() const;
  /// Returns the Raft status, or nullopt on a standalone node. On a log-only member, the applied index advances
  /// although nothing is executed.
  [[nodiscard]] std::optional<consensus::Status> consensus_status() const;
  /// Returns null if consensus_status() is empty. Thread-safe.
  [[nodiscard]] cluster::MembershipChanger* membership_changer() const;

  /// Returns a log line with the recovered position and the thread layout.
  [[nodiscard]] std::string summary() const;

 private:
  struct Parts;
  explicit Node(std::unique_ptr<Parts> parts);
  std::unique_ptr<Parts> parts_;
};

}  // namespace lockstep
