// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/resp_commands.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <string>
#include <string_view>

#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

using resp::Command;

/// Redis version reported to clients, which use it to detect features. Not all of its commands are supported.
constexpr std::string_view reported_version = "7.0.0";

/// Returns the session id without its top bit, because Redis client ids are positive.
std::int64_t client_id(const RespServerInfo& info) {
  return static_cast<std::int64_t>(info.session & ~ephemeral_bit);
}

bool equal_ignoring_case(std::string_view text, std::string_view capitals) {
  return std::ranges::equal(text, capitals, [](char left, char right) {
    return (left >= 'a' && left <= 'z' ? static_cast<char>(left - 'a' + 'A') : left) == right;
  });
}

void reply_to_ping(Command& command) {
  if (!command.has_arguments(0, 1)) return;
  if (command.arguments().empty())
    command.reply().simple("PONG");
  else
    command.reply().bulk(command.argument(0));
}

void reply_to_select(Command& command, RespSession& session, const RespServerInfo& info) {
  if (!command.has_arguments(1)) return;
  const auto index = command.integer(0);
  if (!index) return;
  if (*index < 0 || *index >= info.databases) {
    command.reply().error("ERR DB index is out of range");
    return;
  }
  session.database = static_cast<std::uint32_t>(*index);
  command.reply().simple("OK");
}

/// Answers COMMAND with an empty list, so that clients fall back to their built-in command tables.
void reply_to_command(Command& command) {
  if (!command.arguments().empty() && equal_ignoring_case(command.argument(0), "COUNT"))
    command.reply().integer(0);
  else
    command.reply().array(0);
}

void reply_to_client(Command& command, RespSession& session, const RespServerInfo& info) {
  if (!command.has_arguments(1, 64)) return;
  const std::string_view verb = command.argument(0);
  if (equal_ignoring_case(verb, "SETNAME")) {
    if (!command.has_arguments(2)) return;
    constexpr std::size_t longest_name = 256;
    session.name = command.argument(1).substr(0, longest_name);
    command.reply().simple("OK");
  } else if (equal_ignoring_case(verb, "GETNAME")) {
    if (session.name.empty())
      command.reply().nil();
    else
      command.reply().bulk(session.name);
  } else if (equal_ignoring_case(verb, "ID")) {
    command.reply().integer(client_id(info));
  } else if (equal_ignoring_case(verb, "SETINFO") || equal_ignoring_case(verb, "NO-EVICT") ||
             equal_ignoring_case(verb, "NO-TOUCH")) {
    command.reply().simple("OK");
  } else {
    command.reply().error("ERR only CLIENT SETNAME, GETNAME, ID and SETINFO are supported");
  }
}

/// Answers CONFIG GET for the few parameters that benchmarks and client libraries read.
void reply_to_config(Command& command, const RespServerInfo& info) {
  if (command.arguments().size() < 2 || !equal_ignoring_case(command.argument(0), "GET")) {
    command.reply().error("ERR only CONFIG GET is supported");
    return;
  }
  const std::string databases = std::to_string(info.databases);
  const std::array<std::array<std::string_view, 2>, 4> known{
      {{"save", ""}, {"appendonly", "yes"}, {"maxmemory", "0"}, {"databases", databases}}};
  const auto asked = command.arguments().subspan(1);
  const auto is_requested = [&](const std::array<std::string_view, 2>& entry) {
    return std::ranges::any_of(asked, [&](std::string_view name) { return name == "*" || name == entry[0]; });
  };
  resp::Writer out = command.reply();
  out.array(2 * static_cast<std::size_t>(std::ranges::count_if(known, is_requested)));
  for (const auto& entry : known) {
    if (!is_requested(entry)) continue;
    out.bulk(entry[0]);
    out.bulk(entry[1]);
  }
}

void reply_to_info(Command& command, const RespServerInfo& info) {
  command.reply().bulk(fmt::format(
      "# Server\r\nredis_version:{}\r\nserver_name:lockstep\r\nredis_mode:standalone\r\nuptime_in_seconds:{}"
      "\r\n\r\n# Clients\r\nconnected_clients:{}\r\n\r\n# Persistence\r\nloading:0\r\naof_enabled:1\r\n\r\n"
      "# Stats\r\ntotal_commands_processed:{}\r\n\r\n# Replication\r\nrole:master\r\n",
      reported_version, info.uptime_seconds, info.connections, info.commands));
}

void reply_to_hello(Command& command, const RespServerInfo& info) {
  if (!command.arguments().empty() && command.argument(0) != "2") {
    command.reply().error("NOPROTO unsupported protocol version");
    return;
  }
  resp::Writer out = command.reply();
  out.array(12);
  out.bulk("server");
  out.bulk("lockstep");
  out.bulk("version");
  out.bulk(reported_version);
  out.bulk("proto");
  out.integer(2);
  out.bulk("id");
  out.integer(client_id(info));
  out.bulk("mode");
  out.bulk("standalone");
  out.bulk("role");
  out.bulk("master");
}

}  // namespace

bool reply_to_server_command(Command& command, RespSession& session, const RespServerInfo& info) {
  const std::string_view name = command.name();
  if (name == "PING") {
    reply_to_ping(command);
  } else if (name == "ECHO") {
    if (command.has_arguments(1)) command.reply().bulk(command.argument(0));
  } else if (name == "SELECT") {
    reply_to_select(command, session, info);
  } else if (name == "COMMAND") {
    reply_to_command(command);
  } else if (name == "CLIENT") {
    reply_to_client(command, session, info);
  } else if (name == "CONFIG") {
    reply_to_config(command, info);
  } else if (name == "INFO") {
    reply_to_info(command, info);
  } else if (name == "HELLO") {
    reply_to_hello(command, info);
  } else if (name == "QUIT") {
    command.reply().simple("OK");
    return true;
  }
  return false;
}

}  // namespace lockstep
