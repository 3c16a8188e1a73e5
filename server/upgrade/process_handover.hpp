// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The state and sockets that `serve` passes to another release's executable across exec(). Their file descriptors stay
/// open, and an in-memory file lists them in a CBOR map. The environment variable LOCKSTEP_HANDOVER identifies that
/// file. Later versions of lockstep may add keys to the map, but must not change existing ones.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "runtime/perimeter/client_sockets.hpp"
#include "runtime/upgrade/memory_snapshot.hpp"
#include "server/config/config.hpp"

namespace lockstep {

inline constexpr const char* handover_variable = "LOCKSTEP_HANDOVER";

struct ProcessHandover {
  std::optional<MemorySnapshot> state = {};
  std::int64_t frozen_at_ns = 0;            ///< Monotonic time at which this node, as leader, paused writes; else 0.
  std::vector<ClientSockets> clients = {};  ///< One entry for each client I/O thread.
  std::uint32_t crashes = 0;                ///< Processes that have crashed since the node last finished starting.
  bool is_received = false;                 ///< An earlier program in this process has run the node.

  /// Returns the in-memory file that holds this object, and from `config` the addresses and the number of the host's
  /// memory faults.
  [[nodiscard]] Result<Descriptor> write(const NodeConfig& config) const;
  /// Call before exec(). Passes the file of write() to the next executable, through inherited file descriptors and
  /// the environment.
  [[nodiscard]] Result<void> publish(const NodeConfig& config) const;
  /// Reads the data that the previous executable passed across exec with publish(), if any. Copies that executable's
  /// addresses and memory faults into `config`. Call once, before other threads start.
  [[nodiscard]] static Result<ProcessHandover> receive(NodeConfig& config);
};

}  // namespace lockstep
