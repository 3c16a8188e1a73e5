// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Numbers the handlers of an application, so that metrics and profiles can keep a value for each. Immutable and
/// thread-safe.

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <tuple>
#include <vector>

#include "lockstep/application.hpp"

namespace lockstep {

enum class HandlerKind : std::uint8_t {
  message,  ///< Handles requests, messages from actors, timers and invoke().
  query,
  outcome,  ///< The pair of answered() and failed() for one type of call.
};

[[nodiscard]] const char* handler_kind_name(HandlerKind kind);

struct ListedHandler {
  const ActorType* type = nullptr;
  std::uint32_t message_type = 0;  ///< For an outcome, that of the call's request.
  const char* message_name = nullptr;
  HandlerKind kind = HandlerKind::message;
};

class HandlerList {
 public:
  /// The actor types of `application` must outlive this object.
  explicit HandlerList(const Application& application);

  /// Returns the handlers in the order of their declarations.
  [[nodiscard]] std::span<const ListedHandler> all() const { return all_; }
  /// Returns the position of a handler in all(), or nullopt if there is no such handler.
  [[nodiscard]] std::optional<std::size_t> find(std::uint32_t actor_type, std::uint32_t message_type,
                                                bool is_outcome) const;

 private:
  void add(const ListedHandler& handler);

  std::vector<ListedHandler> all_;
  std::map<std::tuple<std::uint32_t, std::uint32_t, bool>, std::size_t> positions_;
};

}  // namespace lockstep
