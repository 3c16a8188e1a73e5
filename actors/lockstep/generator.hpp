// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Generator lets a program add requests of its own to those that `explore` derives from the schemas. It is needed
/// only for requests that chance cannot produce, such as those with a checksum. Set Program::generate to a function
/// that sends one or more requests:
///
///     void generate(lockstep::Generator& g) {
///       const std::uint64_t account = g.below(64);
///       g.send<Deposit>(lockstep::ref<Branch>(account % 16), {.account = account, .amount = g.between(1, 100)});
///     }
///
/// The function must take all its random choices from the Generator, so that a seed reproduces them.

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "lockstep/address.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/receives.hpp"
#include "lockstep/time.hpp"

namespace lockstep {

/// The argument of Program::generate, which adds requests to a run of `explore`. Take every random choice from it, so
/// that a seed reproduces the run.
class Generator {
 public:
  /// Returns a random number that is less than `bound`, or 0 if `bound` is 0.
  [[nodiscard]] virtual std::uint64_t below(std::uint64_t bound) = 0;
  /// Returns a random number from `low` to `high`, inclusive.
  [[nodiscard]] std::int64_t between(std::int64_t low, std::int64_t high) {
    const auto first = static_cast<std::uint64_t>(low);
    return static_cast<std::int64_t>(first + below(static_cast<std::uint64_t>(high) - first + 1));
  }
  /// Returns the time of the journal. The requests of this call run at about this time.
  [[nodiscard]] virtual Time now() const = 0;
  /// These functions return a value of a field with this name: in the state, or in an accepted request or its reply.
  /// The number of a time or a duration counts nanoseconds.
  [[nodiscard]] virtual std::optional<std::uint64_t> earlier_number(std::string_view field) = 0;
  [[nodiscard]] virtual std::optional<std::string> earlier_string(std::string_view field) = 0;

  /// Sets the principal of the requests that follow in this call. It starts as `anonymous`.
  virtual void act_as(Principal principal) = 0;
  /// Adds a request or a query. `explore` chooses the batches and the delays.
  template <Message M, class Actor, class Key, class... Args>
  void send(Ref<Actor, Key> to, const Args&... fields) {
    if constexpr (detail::check_accepted<Actor, M>()) add(to.address(), message_id<M>, builder().encode<M>(fields...));
  }
  template <Message M, class Actor, class Key>
  void send(Ref<Actor, Key> to, const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { send<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(send);

 protected:
  ~Generator() = default;

 private:
  [[nodiscard]] virtual MessageBuilder& builder() = 0;
  virtual void add(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) = 0;
};

}  // namespace lockstep
