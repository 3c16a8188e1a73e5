// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LoadCommand describes one request of the `bench` subcommand. The load generator calls Program::load once for each
/// request index (0, 1, 2, ...), and that function chooses the message and the target actor:
///
///     void load(std::uint64_t index, lockstep::LoadCommand& command) {
///       command.ask<Deposit>(lockstep::ref<Branch>(index % 16), index, std::int64_t{1});
///     }
///
/// The function runs on the load generator's threads. For repeatable runs, it should depend only on `index`.

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/query.hpp"
#include "lockstep/receives.hpp"

namespace lockstep {

/// The argument of Program::load, which calls ask() once to choose a request of `bench`.
class LoadCommand {
 public:
  /// `offered`, unless it is null, collects the names that is_workload() is asked about.
  explicit LoadCommand(MessageBuilder& builder, std::string_view workload = {},
                       std::vector<std::string>* offered = nullptr)
      : builder_(builder), workload_(workload), offered_(offered) {}

  /// Returns true if the user has passed `--workload NAME`. Ask about each of the program's workloads at index 0.
  [[nodiscard]] bool is_workload(std::string_view name) const {
    if (offered_ != nullptr) offered_->emplace_back(name);
    return name == workload_;
  }

  /// Sets the request to an `M` with the given fields. It is sent as a query if the handler is read-only. Call it once.
  template <Message M, class Actor, class Key, class... Args>
  void ask(Ref<Actor, Key> to, const Args&... fields) {
    static_assert(detail::check_accepted<Actor, M>());
    to_ = to.address();
    actor_name_ = Actor::name;
    message_type_ = message_id<M>;
    is_query_ = requires(const Actor& actor, const M& message, GlobalQuery& query) { actor.on(message, query); };
    payload_ = builder_.encode<M>(fields...);
  }
  template <Message M, class Actor, class Key>
  void ask(Ref<Actor, Key> to, const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { ask<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(ask);

  [[nodiscard]] const Address& to() const { return to_; }
  [[nodiscard]] std::string_view actor_name() const { return actor_name_; }
  [[nodiscard]] std::uint32_t message_type() const { return message_type_; }
  [[nodiscard]] bool is_query() const { return is_query_; }
  [[nodiscard]] std::span<const std::byte> payload() const { return payload_; }

 private:
  MessageBuilder& builder_;
  std::string_view workload_;
  std::vector<std::string>* offered_;
  Address to_;
  std::string_view actor_name_;
  std::uint32_t message_type_ = 0;
  bool is_query_ = false;
  std::span<const std::byte> payload_;
};

}  // namespace lockstep
