// SPDX-License-Identifier: Apache-2.0
#include "examples/kv/redis/resp_commands.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <string>
#include <string_view>

#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

using resp::Command;
using resp::is_keyword;

/// The service name that SENTINEL MASTERS reports. It is the default name in Redis Sentinel.
constexpr std::string_view sentinel_service = "mymaster";

/// Redis version reported to clients, which use it to detect features. Not all of its commands are supported.
constexpr std::string_view reported_version = "7.0.0";

constexpr std::string_view authentication_required = "NOAUTH Authentication required.";

void reply_to_ping(Command& command) {
  if (command.arguments().size() > 1) return command.fail_arguments();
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
  if (!command.arguments().empty() && is_keyword(command.argument(0), "COUNT"))
    command.reply().integer(0);
  else
    command.reply().array(0);
}

/// Replies with an error and returns false if the name is invalid.
bool set_client_name(Command& command, RespSession& session, std::string_view name) {
  constexpr std::size_t longest_name = 256;
  if (std::ranges::any_of(name, [](char c) { return c < '!' || c > '~'; })) {
    command.reply().error("ERR Client names cannot contain spaces, newlines or special characters.");
    return false;
  }
  session.name = name.substr(0, longest_name);
  return true;
}

void reply_to_client(Command& command, RespSession& session, const RespServerInfo& info) {
  if (!command.has_arguments(1, 64)) return;
  const std::string_view verb = command.argument(0);
  if (is_keyword(verb, "SETNAME")) {
    if (command.has_arguments(2) && set_client_name(command, session, command.argument(1)))
      command.reply().simple("OK");
  } else if (is_keyword(verb, "GETNAME")) {
    if (session.name.empty())
      command.reply().nil();
    else
      command.reply().bulk(session.name);
  } else if (is_keyword(verb, "ID")) {
    command.reply().integer(info.client_id);
  } else if (is_keyword(verb, "SETINFO") || is_keyword(verb, "NO-EVICT") || is_keyword(verb, "NO-TOUCH")) {
    command.reply().simple("OK");
  } else {
    command.reply().error("ERR unknown subcommand; only CLIENT SETNAME, GETNAME, ID and SETINFO are supported");
  }
}

/// Answers CONFIG GET for the few parameters that benchmarks and client libraries read.
void reply_to_config(Command& command, const RespServerInfo& info) {
  if (command.arguments().size() < 2 || !is_keyword(command.argument(0), "GET")) {
    command.reply().error("ERR only CONFIG GET is supported");
    return;
  }
  const std::string databases = std::to_string(info.databases);
  const std::array<std::array<std::string_view, 2>, 4> known{
      {{"save", ""}, {"appendonly", "yes"}, {"maxmemory", "0"}, {"databases", databases}}};
  const auto asked = command.arguments().subspan(1);
  const auto is_requested = [&](const std::array<std::string_view, 2>& entry) {
    return std::ranges::any_of(asked, [&](std::string_view name) { return name == "*" || is_keyword(name, entry[0]); });
  };
  resp::Writer out = command.reply();
  out.map(static_cast<std::size_t>(std::ranges::count_if(known, is_requested)));
  for (const auto& entry : known) {
    if (!is_requested(entry)) continue;
    out.bulk(entry[0]);
    out.bulk(entry[1]);
  }
}

void reply_to_info(Command& command, const RespServerInfo& info) {
  std::string text;
  const auto section = [&](std::string_view title, std::string_view fields) {
    const auto selects = [&](std::string_view word) {
      return is_keyword(word, title) || is_keyword(word, "all") || is_keyword(word, "default") ||
             is_keyword(word, "everything");
    };
    if (command.arguments().empty() || std::ranges::any_of(command.arguments(), selects))
      text += fmt::format("{}# {}\r\n{}\r\n", text.empty() ? "" : "\r\n", title, fields);
  };
  section("Server",
          fmt::format("redis_version:{}\r\nserver_name:lockstep\r\nredis_mode:standalone\r\nuptime_in_seconds:{}",
                      reported_version, info.uptime_seconds));
  section("Clients", fmt::format("connected_clients:{}", info.connections));
  section("Persistence", "loading:0\r\naof_enabled:1");
  section("Stats", fmt::format("total_commands_processed:{}", info.commands));
  section("Replication", info.is_leader ? "role:master" : "role:slave");
  command.reply().bulk(text);
}

/// Authenticates with the password as the token. If the node has credentials, the user name is ignored. Replies with an
/// error and returns false on failure. Also returns false, without a reply, while the token is being verified.
bool log_in(Command& command, const RespServerInfo& info, std::string_view user, std::string_view password) {
  // Like a Redis server without a password, a node without credentials accepts any password for the default user.
  if (!info.has_credentials && user == "default") return true;
  const Authentication outcome =
      info.has_credentials ? info.authenticate(password) : Authentication::unknown_credential;
  if (outcome == Authentication::accepted) return true;
  if (outcome == Authentication::unknown_credential)
    command.reply().error("WRONGPASS invalid username-password pair or user is disabled.");
  else if (outcome == Authentication::unknown_key)
    command.reply().error(fmt::format("TRYAGAIN {}", report_of(outcome).text));
  else if (outcome != Authentication::pending)
    command.reply().error(
        fmt::format("{} {}", outcome == Authentication::no_hash_secret ? "ERR" : "WRONGPASS", report_of(outcome).text));
  return false;
}

void reply_to_auth(Command& command, const RespServerInfo& info) {
  if (!command.has_arguments(1, 2)) return;
  if (!info.has_credentials && command.arguments().size() == 1)
    return command.reply().error(
        "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
        "configuration is correct?");
  if (log_in(command, info, command.argument(0), command.arguments().back())) command.reply().simple("OK");
}

/// Applies `HELLO version [AUTH user password] [SETNAME name]`. Replies with an error and returns false on failure.
bool negotiate_protocol(Command& command, RespSession& session, const RespServerInfo& info) {
  const auto reject = [&](std::string_view error) {
    command.reply().error(error);
    return false;
  };
  const auto version = resp::parse_integer(command.argument(0));
  if (!version) return reject("ERR Protocol version is not an integer or out of range");
  if (*version != 2 && *version != 3) return reject("NOPROTO unsupported protocol version");
  bool has_logged_in = false;  // The codec can wait for only one token per command.
  for (auto rest = command.arguments().subspan(1); !rest.empty();) {
    const bool is_auth = !has_logged_in && rest.size() >= 3 && is_keyword(rest[0], "AUTH");
    if (!is_auth && (rest.size() < 2 || !is_keyword(rest[0], "SETNAME")))
      return reject("ERR Syntax error in HELLO option");
    if (is_auth && !log_in(command, info, rest[1], rest[2])) return false;
    has_logged_in |= is_auth;
    if (!is_auth && !set_client_name(command, session, rest[1])) return false;
    rest = rest.subspan(is_auth ? 3 : 2);
  }
  if (!info.is_authenticated && !has_logged_in) return reject(authentication_required);
  session.protocol = static_cast<resp::Protocol>(*version);
  return true;
}

void write_bulks(resp::Writer& out, std::initializer_list<std::string_view> words) {
  for (const std::string_view word : words) out.bulk(word);
}

void reply_to_hello(Command& command, RespSession& session, const RespServerInfo& info, std::string& output) {
  if (!command.arguments().empty() && !negotiate_protocol(command, session, info)) return;
  resp::Writer out(output, session.protocol);
  out.map(7);
  write_bulks(out, {"server", "lockstep", "version", reported_version, "proto"});
  out.integer(static_cast<std::int64_t>(session.protocol));
  out.bulk("id");
  out.integer(info.client_id);
  write_bulks(out, {"mode", "standalone", "role", info.is_leader ? "master" : "replica", "modules"});
  out.array(0);
}

/// Reports a follower as a replica that has no link to its master, so that clients do not read from the follower.
void reply_to_role(resp::Writer out, const RespServerInfo& info) {
  if (info.is_leader) {
    out.array(3);
    out.bulk("master");
    out.integer(0);
    return out.array(0);
  }
  out.array(5);
  write_bulks(out, {"slave", "?"});
  out.integer(0);
  out.bulk("connect");
  out.integer(-1);
}

/// Implements Redis Sentinel discovery (https://redis.io/docs/latest/develop/reference/sentinel-clients/). The leader
/// reports itself as the master. A follower reports no master, so the client asks the next member.
void reply_to_sentinel(Command& command, const RespServerInfo& info) {
  if (!command.has_arguments(1, 2)) return;
  const auto is = [&](std::string_view verb) { return is_keyword(command.argument(0), verb); };
  resp::Writer out = command.reply();
  if (is("SENTINELS") || is("REPLICAS") || is("SLAVES")) return out.array(0);
  const io::Endpoint address = info.address();
  const std::string port = std::to_string(address.port);
  if (is("GET-MASTER-ADDR-BY-NAME")) {
    if (!info.is_leader) return out.nil();
    out.array(2);
    return write_bulks(out, {address.host, port});
  }
  if (!is("MASTER") && !is("MASTERS")) return out.error("ERR unknown subcommand; SENTINEL supports only discovery");
  if (!info.is_leader) return is("MASTERS") ? out.array(0) : out.error("ERR this node is not the leader");
  if (is("MASTERS")) out.array(1);
  out.map(5);
  write_bulks(
      out, {"name", sentinel_service, "ip", address.host, "port", port, "flags", "master", "num-other-sentinels", "0"});
}

/// Handles MULTI, and rejects an EXEC or DISCARD that is malformed or has no MULTI. RespCodec handles the commands
/// inside a transaction.
void reply_to_transaction_command(Command& command, RespSession& session, const RespServerInfo& info) {
  if (command.name() == "EXEC" && !command.arguments().empty())
    return command.reply().error(
        "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command");
  if (!command.has_arguments(0)) return;
  if (command.name() != "MULTI") return command.reply().error(fmt::format("ERR {} without MULTI", command.name()));
  session.transaction = std::make_unique<RespTransaction>();
  if (info.has_transactions) return command.reply().simple("OK");
  // Keep the transaction open but aborted. The client may already have sent its commands, and they must not execute
  // individually.
  session.transaction->abort();
  command.reply().error("ERR this application does not support transactions; send DISCARD to continue");
}

}  // namespace

void reply_to_server_command(Command& command, RespSession& session, const RespServerInfo& info, std::string& output) {
  const std::string_view name = command.name();
  if (name == "AUTH") return reply_to_auth(command, info);
  if (!info.is_authenticated && name != "QUIT" && (name != "HELLO" || command.arguments().empty()))
    return command.reply().error(authentication_required);
  if (name == "PING") return reply_to_ping(command);
  if (name == "MULTI" || name == "EXEC" || name == "DISCARD")
    return reply_to_transaction_command(command, session, info);
  if (name == "ECHO" && command.has_arguments(1)) return command.reply().bulk(command.argument(0));
  if (name == "SELECT") return reply_to_select(command, session, info);
  if (name == "COMMAND") return reply_to_command(command);
  if (name == "CLIENT") return reply_to_client(command, session, info);
  if (name == "CONFIG") return reply_to_config(command, info);
  if (name == "INFO") return reply_to_info(command, info);
  if (name == "HELLO") return reply_to_hello(command, session, info, output);
  if (name == "ROLE" && command.has_arguments(0)) return reply_to_role(command.reply(), info);
  if (name == "SENTINEL") return reply_to_sentinel(command, info);
  if (name == "QUIT") command.reply().simple("OK");
}

}  // namespace lockstep
