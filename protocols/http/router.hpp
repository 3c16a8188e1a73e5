// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Router resolves the target of a request to one of these resources:
///
///     /v1                           the node
///     /openapi.json
///     /v1/ACTOR/KEY/MESSAGE         a request or a query
///     /v1/ACTOR/KEY/streams/NAME
///
/// ACTOR and MESSAGE may omit their namespace if the short name is unambiguous. Not thread-safe.

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/application.hpp"
#include "protocols/http/request_parser.hpp"
#include "protocols/json/json_document.hpp"

namespace lockstep::http {

struct Resource {
  enum class Kind : std::uint8_t { node, openapi, message, stream };
  Kind kind = Kind::node;
  Address actor = {};
  const Handler* handler = nullptr;
  std::uint32_t stream = 0;
  /// The decoded query string. A NUL byte follows each value. Valid until the next call of Router::resolve().
  std::span<fbs::JsonDocument::Member> parameters = {};
};

class Router {
 public:
  explicit Router(const Application& application) : application_(application) {}

  /// Finds the resource that the request's URL names, and checks that the resource allows the request's method.
  [[nodiscard]] Checked<Resource> resolve(const Request& request);
  /// Like resolve(), for a path without a query string or a method.
  [[nodiscard]] Checked<Resource> locate(std::string_view path);
  /// Returns the actor that the latest URL named, even if resolve() then failed.
  [[nodiscard]] const std::optional<Address>& actor() const { return actor_; }

 private:
  void reset(std::size_t target_bytes);
  [[nodiscard]] Checked<Resource> resolve_path(std::string_view path);
  [[nodiscard]] Checked<std::string_view> unescape(std::string_view text, char plus = '+');

  const Application& application_;
  std::optional<Address> actor_;
  /// Holds the percent-decoded parts of the URL. Its capacity is reserved up front, so that views into it stay valid.
  std::string decoded_;
  std::vector<fbs::JsonDocument::Member> parameters_;
};

}  // namespace lockstep::http
