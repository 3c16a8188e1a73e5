// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Drives a peer as runtime/load drives lockstep: the same options, the same plan of requests (open loop at a rate,
/// latency from the plan; else a closed loop), one thread on epoll, the same figures. Ends the program when the peer
/// refuses something, closes a connection or stops answering. One thread; blocks until all is acknowledged.

#include <functional>
#include <memory>

#include "bench/cluster/peer_session.hpp"
#include "tools/load/load.hpp"

namespace lockstep::bench {

/// Makes the session of a connection, and appends what it says first.
using SessionFactory = std::function<std::unique_ptr<PeerSession>(std::uint32_t connection, std::string& out)>;

[[nodiscard]] LoadResult run_peer_load(const LoadOptions& options, const SessionFactory& factory);

}  // namespace lockstep::bench
