// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/client_flags.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <sstream>

#include "base/decimal.hpp"
#include "base/join.hpp"
#include "clients/cpp/socket.hpp"
#include "runtime/io/endpoint.hpp"

namespace lockstep {

void ClientFlags::add_to(cli::Command command) {
  command.text("--connect", &connect_, "Client HOST:PORT or ipc:PATH of any member, or a comma-separated list")
      .required();
  command.flag("--no-discover", &no_discover_, "Use only the given addresses, not those that the members report");
  security_.add_to(command);
}

Result<ClientOptions> ClientFlags::resolve(int timeout_ms) const {
  ClientOptions made;
  made.security = LOCKSTEP_TRY(security_.resolve());
  made.discover = !no_discover_;
  made.request_timeout = std::chrono::milliseconds(timeout_ms);
  made.connect_timeout = std::min(made.connect_timeout, made.request_timeout);
  std::stringstream list(connect_);
  for (std::string address; std::getline(list, address, ',');) {
    const auto at = client::is_local(address) ? io::Endpoint{address} : parse_endpoint(address);
    if (!at) return fail(ErrorCode::usage, at.error().message + ", or ipc:PATH");
    if (address == "ipc:") return fail(ErrorCode::usage, "'ipc:' lacks the path of the node's socket");
    made.others.push_back({at->host, at->port});
  }
  if (made.others.empty()) return fail(ErrorCode::usage, "--connect requires HOST:PORT[,HOST:PORT...]");
  made.host = made.others.front().host;
  made.port = made.others.front().port;
  made.others.erase(made.others.begin());
  return made;
}

Error ClientFlags::error_of(const ClientError& error, const std::string& actor, const char* operation) const {
  using Kind = ClientError::Kind;
  using wire::WireError;
  if (error.kind == Kind::incomplete || error.kind == Kind::reply_lost)
    return {ErrorCode::incomplete, fmt::format("{}: {}", actor, error.message)};
  if (error.trap == TrapKind::no_actor)
    return {ErrorCode::incomplete,
            fmt::format("{} does not exist: no message has created it, or it has stopped", actor)};
  if (error.trap != TrapKind::none)
    return {ErrorCode::incomplete, fmt::format("{}: the {} failed (trap {}: {}); see the node's log", actor, operation,
                                               trap_name(error.trap), trap_text(error.trap))};
  const bool is_denied = error.code == WireError::unauthenticated || error.code == WireError::forbidden;
  if (error.kind == Kind::misuse ||
      (error.kind == Kind::rejected && (is_denied || error.code == WireError::invalid_key)))
    return {ErrorCode::usage, fmt::format("{}: {}", actor, error.message)};
  return {ErrorCode::io, fmt::format("{}: {}", connect_, error.message)};
}

Result<NamedActor> find_named_actor(const Application& application, const std::string& text) {
  const std::size_t slash = text.rfind('/');
  const std::string name = text.substr(0, slash);
  const auto key = slash == std::string::npos ? std::nullopt
                                              : parse_decimal<std::uint64_t>(std::string_view(text).substr(slash + 1));
  const auto type = std::ranges::find(application.actors(), name, &ActorType::name);
  if (type == application.actors().end())
    return fail(ErrorCode::usage,
                fmt::format("unknown actor type '{}'; available types: {}", name,
                            join(application.actors(), ", ", [](const ActorType& each) { return each.name; })));
  if (!key)
    return fail(ErrorCode::usage, fmt::format("invalid actor '{}'; use {}/KEY, such as {}/0", text, name, name));
  return NamedActor{&*type, {type->id, 0, *key}};
}

std::string choices_text(const std::vector<std::string>& names) {
  return names.empty() ? "none" : join(names, ", ", [](const std::string& name) { return name; });
}

Result<std::string> received_text(const MessageDecoder& decoder, const Reply& message, bool as_json) {
  const std::string name = decoder.name(message.message_type());
  const std::string fields = LOCKSTEP_TRY(decoder.json(message.message_type(), message.payload()));
  return as_json ? fmt::format(R"("type":"{}","body":{})", name, fields) : fmt::format("{} {}", name, fields);
}

}  // namespace lockstep
