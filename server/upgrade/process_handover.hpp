// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What `serve` passes to another release when it calls exec. The descriptors stay open, and a memory file describes
/// them in CBOR. The variable LOCKSTEP_HANDOVER names that file. Later versions of lockstep may only add keys.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "runtime/perimeter/client_sockets.hpp"
#include "runtime/upgrade/memory_snapshot.hpp"
#include "server/config.hpp"

namespace lockstep {

struct ProcessHandover {
  std::optional<MemorySnapshot> state = {};
  std::int64_t frozen_at_ns = 0;            ///< See PendingSwitch::frozen_at_ns.
  std::vector<ClientSockets> clients = {};  ///< One entry for each perimeter.

  /// Prepares the descriptors and the environment for exec. Also passes on the addresses in `config`.
  [[nodiscard]] Result<void> publish(const NodeConfig& config) const;
  /// Takes what the previous executable published, if anything, and sets the addresses in `config`. Call once, before
  /// other threads start.
  [[nodiscard]] static Result<ProcessHandover> receive(NodeConfig& config);
};

}  // namespace lockstep
