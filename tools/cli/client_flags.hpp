// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The options and helpers that the query, send, subscribe and bench commands share.

#include <string>
#include <vector>

#include "base/error.hpp"
#include "lockstep/application.hpp"
#include "lockstep/client_types.hpp"
#include "replay/message_decoder.hpp"
#include "tools/cli/parser.hpp"
#include "tools/cli/security_flags.hpp"

namespace lockstep {

class ClientFlags {
 public:
  /// Adds the connection options to `command`. Their values are stored in this object, which must outlive the parser.
  void add_to(cli::Command command);
  [[nodiscard]] Result<ClientOptions> resolve(int timeout_ms = 10'000) const;
  /// Converts a client library error into a command-line error. The message names `actor` and the `operation` that
  /// failed, such as "query".
  [[nodiscard]] Error error_of(const ClientError& error, const std::string& actor, const char* operation) const;

 private:
  std::string connect_;  ///< Comma-separated HOST:PORT list.
  bool no_discover_ = false;
  SecurityFlags security_;
};

struct NamedActor {
  const ActorType* type = nullptr;
  Address address;
};

/// Resolves an argument such as bank.Branch/3. The error lists the valid names.
[[nodiscard]] Result<NamedActor> find_named_actor(const Application& application, const std::string& text);

/// Formats the valid choices for an error message.
[[nodiscard]] std::string choices_text(const std::vector<std::string>& names);

/// Formats the type and fields of `message`, which must not be empty, as `bank.Balance {...}`. With `as_json`, returns
/// the JSON object members `"type":"bank.Balance","body":{...}`.
[[nodiscard]] Result<std::string> received_text(const MessageDecoder& decoder, const Reply& message, bool as_json);

}  // namespace lockstep
