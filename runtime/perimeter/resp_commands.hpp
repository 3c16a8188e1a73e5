// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Built-in Redis connection and server commands, such as PING and INFO. Call only on the client I/O thread.

#include <cstdint>

#include "lockstep/resp.hpp"
#include "runtime/perimeter/resp_session.hpp"

namespace lockstep {

/// Values reported by INFO and HELLO.
struct RespServerInfo {
  std::uint64_t connections = 0;
  std::uint64_t commands = 0;
  std::uint64_t uptime_seconds = 0;
  std::uint32_t databases = 16;
  std::uint64_t session = 0;  ///< Id of the connection, from which the Redis client id is derived.
};

/// Replies to `command` if it is built in. Returns true for QUIT.
[[nodiscard]] bool reply_to_server_command(resp::Command& command, RespSession& session, const RespServerInfo& info);

}  // namespace lockstep
