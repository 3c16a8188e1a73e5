// SPDX-License-Identifier: Apache-2.0
#pragma once

/// GroupLink is the actor type that carries calls between groups, which are separate clusters. A program that lists it
/// can call `ref<Branch>(3).in("eu")`. docs/guides/partitioning.md is the guide, and docs/internals/links.md describes
/// the protocol.
///
///     using Link = lockstep::GroupLink<9, 16 << 20, lockstep::Call<Credit, Credited>>;
///     int main(int argc, char** argv) { return lockstep::run<Branch, Link>(argc, argv); }
///
/// A group has one such actor for each linked group, whose name is the actor's key. `cluster link` creates these
/// actors and relays their entries. Their state is hashed, saved and replayed like any other.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "lockstep/context.hpp"
#include "lockstep/detail/group_link_generated.h"
#include "lockstep/query.hpp"
#include "lockstep/set.hpp"
#include "lockstep/stream.hpp"

namespace lockstep {

/// The largest request or answer of a call between groups, in bytes.
inline constexpr std::uint32_t max_link_message_bytes = 64U << 10U;

namespace detail {

/// Returns the address of the GroupLink that leads to `group`.
[[nodiscard]] inline Address link_to(std::string_view group) {
  return Address::of(link_type, StringKey::of(group));
}

[[nodiscard]] inline bool has_entries(const link::Deliver& delivery) {
  return delivery.calls()->size() != 0 || delivery.outcomes()->size() != 0;
}

/// Returns true if a Deliver without entries would create the link, release outcomes or reveal missing entries.
[[nodiscard]] inline bool has_news_for(const link::Receipt& destination, const link::Deliver& delivery) {
  return destination.born() == 0 || delivery.source()->outcomes().number() != destination.released_outcomes() ||
         delivery.calls_after()->number() != destination.calls().number() ||
         delivery.outcomes_after()->number() != destination.outcomes().number();
}

/// A link::Position in actor state.
struct LinkPosition {
  std::uint64_t number = 0;
  std::uint64_t hash = 0;
};

struct LinkProgress {
  LinkPosition received_calls;
  LinkPosition received_outcomes;
  std::uint64_t released_call_hash = 0;  ///< Of the last entry that the stream has dropped.
  std::uint64_t released_outcome_hash = 0;
  Set<std::uint64_t> closed_calls;  ///< The calls that have their outcome, but follow an open one in the stream.
  std::uint64_t source_born = 0;    ///< See link::End.
  std::uint64_t calls_born = 0;     ///< This link's `born` when it published its last call.
  std::uint64_t earlier_calls = 0;  ///< The number of calls that it had published before it had that `born`.
  /// The number of outcomes minus the number of received calls, after the latest resumption. It may wrap around.
  std::uint64_t outcome_offset = 0;
  link::State state = link::State::Running;
};

/// The fields of every GroupLink without their template arguments, and the code of its handlers.
struct LinkState {
  static constexpr std::uint32_t changes_bytes = 256;

  EventLog calls;
  EventLog outcomes;
  EventLog changes;
  LinkProgress progress;

  void fetch(const link::Fetch& request, Query& query) const;
  void deliver(const link::Deliver& delivery, std::uint32_t capacity_bytes, Context& cx);
  void set_state(link::State state, Context& cx);
  void inspect(const link::Inspect& request, Query& query) const;
  void resume(const link::Resume& request, Context& cx);
  /// Handles an application's message, which is a local actor's call or the outcome of one.
  void forward(std::uint32_t capacity_bytes, Context& cx);
  /// Handles the outcome of a call from the other group.
  void publish_outcome(std::uint32_t capacity_bytes, Context& cx);
  [[noreturn]] static void fail(const link::Undeliverable& call);

  [[nodiscard]] std::uint64_t open_calls() const { return calls.size() - progress.closed_calls.size(); }

 private:
  [[nodiscard]] link::Receipt receipt(std::int64_t time_ns) const;
  [[nodiscard]] bool has_sent(const link::Receipt& other) const;
  void publish_call(std::uint32_t capacity_bytes, Context& cx);
  template <class Entry, class... Fields>
  void publish(EventLog& log, std::uint32_t capacity_bytes, Context& cx, const Fields&... fields);
  [[nodiscard]] bool receive_outcomes(const link::Deliver& delivery, Context& cx);
  [[nodiscard]] bool receive_compared_outcomes(const link::Deliver& delivery, Context& cx);
  [[nodiscard]] bool run_call(const link::Call& call, std::uint32_t capacity_bytes, Context& cx) const;
  [[nodiscard]] bool close_call(const link::OutcomeHeader& outcome, std::span<const std::byte> answer, Context& cx);
  [[nodiscard]] bool is_busy() const {
    return progress.received_calls.number + progress.outcome_offset != outcomes.stored().last;
  }
  static void return_to_caller(Context& cx);
};

template <class Request, class Answer, std::uint32_t answer_bytes>
consteval bool fits_link(Call<Request, Answer, answer_bytes>) {
  return answer_bytes <= max_link_message_bytes;
}

}  // namespace detail

/// * `relay_principal` is the only client that may use the link. The callee of a remote call sees this principal.
/// * `capacity_bytes` bounds the open calls to one group. A call takes about 130 bytes plus its request.
/// * `Cs` lists one Call for each message that may cross the link, in either direction.
template <Principal relay_principal, std::uint32_t capacity_bytes, class... Cs>
struct GroupLink {
  static_assert(relay_principal != anonymous, "lockstep: the relay of a GroupLink needs a principal other than 0");
  static_assert(capacity_bytes >= 4096, "lockstep: the capacity of a GroupLink is in bytes, and must be at least 4096");
  static_assert((detail::fits_link(Cs{}) && ...), "lockstep: the answer of a call between groups is limited to 64 KiB");

  static constexpr auto name = detail::link_type_name;
  static constexpr Principal relay = relay_principal;
  static constexpr std::uint64_t arena_bytes = (std::uint64_t{capacity_bytes} / 512 + 256) * 4096;
  static constexpr bool queries_initial_state = true;
  using Keys = StringKeys<>;
  using Accepts = lockstep::Accepts<link::Deliver, link::Fetch, link::SetState, link::Inspect, link::Resume>;
  using Receives = lockstep::Receives<link::Undeliverable, typename Cs::RequestType...>;
  using Calls = lockstep::Calls<Call<link::Undeliverable, link::Undeliverable>, Cs...>;
  using Creates = lockstep::Creates<link::Deliver, link::SetState>;
  using PublicStreams = lockstep::PublicStreams<"changes">;

  HeldStream<capacity_bytes, link::Call> calls;  ///< To the other group. An entry stays until its outcome arrives.
  HeldStream<capacity_bytes, link::Outcome> outcomes;  ///< Of that group's calls. An entry stays until it has arrived.
  Stream<detail::LinkState::changes_bytes, link::Changed> changes;
  detail::LinkProgress progress;

  void on(const link::Fetch& request, Query& query) const {
    if (admit(query)) state().fetch(request, query);
  }
  void on(const link::Deliver& delivery, Context& cx) {
    if (admit(cx)) state().deliver(delivery, capacity_bytes, cx);
  }
  void on(const link::SetState& request, Context& cx) {
    if (admit(cx)) state().set_state(request.state(), cx);
  }
  void on(const link::Inspect& request, Query& query) const {
    if (admit(query)) state().inspect(request, query);
  }
  void on(const link::Resume& request, Context& cx) {
    if (admit(cx)) state().resume(request, cx);
  }
  template <class Request>
    requires detail::is_one_of<Request, typename Cs::RequestType...>
  void on(const Request&, Context& cx) {
    state().forward(capacity_bytes, cx);
  }
  void on(const link::Undeliverable& call, Context&) { detail::LinkState::fail(call); }
  void answered(const auto&, const auto&, Context& cx) { state().publish_outcome(capacity_bytes, cx); }
  void failed(const auto&, TrapKind, Context& cx) { state().publish_outcome(capacity_bytes, cx); }
  bool may_read(std::string_view, const Query& query) const { return query.principal() == relay; }

 private:
  /// Refuses every client but the relay.
  [[nodiscard]] static bool admit(auto& cx) {
    if (cx.principal() != relay) cx.template refuse<link::Refused>(link::Reason::Forbidden, std::int64_t{0});
    return cx.principal() == relay;
  }
  [[nodiscard]] detail::LinkState& state() { return *reinterpret_cast<detail::LinkState*>(this); }
  [[nodiscard]] const detail::LinkState& state() const {
    static_assert(sizeof(GroupLink) == sizeof(detail::LinkState) &&
                  offsetof(GroupLink, calls) == offsetof(detail::LinkState, calls) &&
                  offsetof(GroupLink, outcomes) == offsetof(detail::LinkState, outcomes) &&
                  offsetof(GroupLink, progress) == offsetof(detail::LinkState, progress));
    return *reinterpret_cast<const detail::LinkState*>(this);
  }
};

}  // namespace lockstep
