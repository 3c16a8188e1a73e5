// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Derives a valid HTTP request from an application's schema, for a user's first `curl` command.

#include <optional>
#include <string>

#include "lockstep/application.hpp"

namespace lockstep {

struct ExampleRequest {
  std::string path;  ///< /v1/ACTOR/KEY/MESSAGE
  std::string body;  ///< A JSON object.
  bool admits_users = false;
};

/// Chooses the first message with which a client can create an actor, or else any message that a client can send.
[[nodiscard]] std::optional<ExampleRequest> example_request(const Application& application);

/// Returns a JSON object with example values for the required fields of `type`. If no field is required, the object has
/// values for the string and number fields instead.
[[nodiscard]] std::string example_json(const fbs::Object& type);

}  // namespace lockstep
