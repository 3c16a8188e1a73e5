// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The inputs of a node: program, settings, clock and I/O. They are fixed before replay and outlive all components.

#include <cstdint>
#include <functional>
#include <memory>
#include <vector>

#include "base/clock.hpp"
#include "journal/read/read_cache.hpp"
#include "lockstep/application.hpp"
#include "runtime/io/reactor.hpp"
#include "server/config/config.hpp"
#include "server/config/thread_layout.hpp"

namespace lockstep {

/// Reports replay progress on the thread that calls open(). Returning false cancels startup: open() fails with
/// ErrorCode::incomplete and leaves the directory as a crash would.
using StartProgress = std::function<bool(std::uint64_t seq, std::uint64_t last_seq)>;

struct NodeEnvironment {
  const Application& application;
  NodeConfig config;
  ThreadLayout layout;
  Clock& clock;
  std::vector<std::unique_ptr<io::Reactor>> reactors;  ///< One event loop per client I/O thread.
  /// Active from recovery until the journal is open for writing.
  std::unique_ptr<ReadCache> read_cache = std::make_unique<ReadCache>(reactors[0]->disk());

  /// Returns the first event loop, which handles journal and peer I/O as well as clients.
  [[nodiscard]] io::Reactor& reactor() const { return *reactors[0]; }
  [[nodiscard]] Disk& disk() const { return read_cache->is_active() ? *read_cache : reactor().disk(); }
  [[nodiscard]] bool is_member() const { return config.cluster_node != 0; }
};

}  // namespace lockstep
