// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Built-in Redis connection and server commands, such as PING and INFO. Call only on the client I/O thread.

#include <cstdint>
#include <functional>
#include <string>

#include "examples/kv/redis/resp.hpp"
#include "examples/kv/redis/resp_session.hpp"
#include "runtime/authentication/authentication.hpp"
#include "runtime/io/network.hpp"

namespace lockstep {

/// What the built-in commands need to know about the node and the connection.
struct RespServerInfo {
  std::uint64_t connections = 0;
  std::uint64_t commands = 0;
  std::uint64_t uptime_seconds = 0;
  std::uint32_t databases = 16;
  std::int64_t client_id = 0;
  bool is_leader = true;
  bool has_transactions = false;
  std::function<io::Endpoint()> address;  ///< Returns the address at which the client reached this node.
  bool has_credentials = false;
  bool is_authenticated = true;  ///< If false, only AUTH, HELLO with AUTH, and QUIT are allowed.
  std::function<Authentication(std::string_view token)> authenticate;
};

/// Replies to `command` if it is built in. `output` is the buffer that command.reply() writes to.
void reply_to_server_command(resp::Command& command, RespSession& session, const RespServerInfo& info,
                             std::string& output);

}  // namespace lockstep
