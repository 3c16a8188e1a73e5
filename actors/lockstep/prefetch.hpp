// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Prefetch hints name the entries that a message will use. The runtime then searches for the entries of several
/// messages at once, before it runs their handlers, so that the cache misses overlap. This pays once the state is
/// larger than the CPU's cache.
///
///     lockstep::Map<std::uint64_t, std::int64_t> accounts;
///     using Prefetches = lockstep::Prefetches<lockstep::Prefetch<&Branch::accounts, &Deposit::account>>;
///
/// A hint is a declaration and not a function, so it cannot write, send or fail. A wrong or missing hint costs only
/// time. Hints are not part of the manifest.

#include <cstddef>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>

#include "lockstep/detail/probe.hpp"
#include "lockstep/receives.hpp"

namespace lockstep {

/// The arguments are first the fields that lead from the actor to a Map, HashMap or Table. Then follow the getters of a
/// message that give the key: one for a plain key, or one for each field of a struct.
template <auto... selectors>
struct Prefetch {};

/// An actor type lists its hints after the fields that they name. A message may have up to four.
template <class... Hints>
struct Prefetches {};

namespace detail {

inline constexpr std::size_t max_hints_per_message = 4;

template <class Result, class Message>
Message* message_of_getter(Result (Message::*)() const);
void* message_of_getter(...);

/// Converts the result of a getter to a part of a key.
template <class Value>
auto key_part(Value value) {
  if constexpr (requires { value->string_view(); }) {
    return value == nullptr ? std::string_view() : value->string_view();
  } else {
    return value;
  }
}

template <class Declared>
struct Hint;
template <auto... selectors>
struct Hint<Prefetch<selectors...>> {
  static constexpr std::tuple all{selectors...};
  static constexpr std::size_t fields = (std::size_t{std::is_member_object_pointer_v<decltype(selectors)>} + ... + 0);
  static constexpr std::size_t getters = sizeof...(selectors) - fields;
  using Message = std::remove_pointer_t<decltype(message_of_getter(std::get<sizeof...(selectors) - 1>(all)))>;
  static_assert(fields != 0 && !std::is_void_v<Message>,
                "lockstep: Prefetch needs a field and a getter, as in Prefetch<&Branch::accounts, &Deposit::account>");
  static_assert(std::is_void_v<Message> ||
                    (std::size_t{std::is_same_v<decltype(message_of_getter(selectors)), Message*>} + ...) == getters,
                "lockstep: all getters of a Prefetch must belong to one message");

  template <std::size_t depth = 0>
  static const auto& container_in(const auto& object) {
    if constexpr (depth == fields) {
      return object;
    } else {
      constexpr auto field = std::get<depth>(all);
      return container_in<depth + 1>(object.*field);
    }
  }
  template <std::size_t index>
  static auto get(const Message& message) {
    constexpr auto getter = std::get<fields + index>(all);
    return key_part((message.*getter)());
  }

  template <class Key, std::size_t... index>
  static Key key_of(const Message& message, std::index_sequence<index...>) {
    constexpr bool is_complete = [] {
      if constexpr (std::is_aggregate_v<Key>) return field_count<Key> == getters;
      return getters == 1;
    }();
    constexpr bool fits = is_complete && requires { Key{get<index>(message)...}; };
    static_assert(fits,
                  "lockstep: the getters of a Prefetch do not give the container's key; name one getter for each field "
                  "of the key, with the same type");
    if constexpr (fits) return Key{get<index>(message)...};
    return {};
  }

  /// Returns the probe after `probe` if it has started that one.
  static Probe* start(const auto& actor, const Message& message, Probe* probe) {
    const auto& container = container_in(actor);
    using Container = std::remove_cvref_t<decltype(container)>;
    constexpr bool has_probes = requires { &Container::start_probe; };
    static_assert(has_probes, "lockstep: the last field of a Prefetch must be a Map, a HashMap or a Table");
    if constexpr (has_probes) {
      if (container.empty()) return probe;
      using Key = std::remove_cvref_t<typename Container::Key>;
      container.start_probe(*probe, key_of<Key>(message, std::make_index_sequence<getters>{}));
    }
    return probe + 1;
  }
};

template <class A, class... Hints>
consteval bool handles_hinted_messages(Prefetches<Hints...>) {
  return ((std::is_void_v<typename Hint<Hints>::Message> || Lists<A, typename Hint<Hints>::Message>) && ...);
}

template <class M, class... Hints>
consteval std::size_t count_hints(Prefetches<Hints...>) {
  return (std::size_t{std::is_same_v<typename Hint<Hints>::Message, M>} + ... + 0);
}

template <class M, class... Hints>
Probe* start_probes(Prefetches<Hints...>, const auto& actor, const M& message, Probe* next) {
  const auto start = [&]<class Each>(Each) {
    if constexpr (std::is_same_v<typename Each::Message, M>) next = Each::start(actor, message, next);
  };
  (start(Hint<Hints>{}), ...);
  return next;
}

}  // namespace detail
}  // namespace lockstep
