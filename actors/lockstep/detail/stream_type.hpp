// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StreamType is the type-erased description of one stream of an actor type. StreamTable lists an actor type's
/// streams at compile time, and checks the actor's access rules: its PublicStreams list and its may_read() functions.

#include <algorithm>
#include <array>
#include <span>
#include <string_view>
#include <utility>

#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/declares.hpp"
#include "lockstep/detail/named_fields.hpp"
#include "lockstep/query.hpp"
#include "lockstep/stream.hpp"

namespace lockstep {

struct EventType {
  std::uint32_t id = 0;
  const char* name = nullptr;
  /// Calls the actor's may_read() for one event. Null if every subscriber gets all events.
  bool (*may_read)(const std::byte* root, const std::byte* message, const Query&) = nullptr;
  BinarySchema schema = {};
};

struct StreamType {
  std::uint32_t id = 0;  ///< The name_id() of `name`.
  std::string_view name = {};
  std::uint32_t offset = 0;  ///< Position in the actor struct, in bytes.
  Access access = Access::none;
  bool is_held = false;
  std::span<const EventType> events = {};
  /// Asks the actor's may_read() whether a client is allowed to subscribe to this stream. May be null.
  bool (*may_read)(const std::byte* root, std::string_view stream, const Query&) = nullptr;

  [[nodiscard]] constexpr bool is_public() const { return access != Access::none; }
  [[nodiscard]] const detail::EventLog& log_in(const std::byte* root) const {
    return *reinterpret_cast<const detail::EventLog*>(root + offset);
  }
  /// Returns null if the stream does not list this event type. A stored event can have such a type if an upgrade
  /// removed the type from the list.
  [[nodiscard]] const EventType* find_event(std::uint32_t message_type) const {
    for (const EventType& event : events) {
      if (event.id == message_type) return &event;
    }
    return nullptr;
  }
};

namespace detail {

template <class A, class Subject>
concept ChecksRead = requires(const A& actor, const Subject& subject, const Query& query) {
  { actor.may_read(subject, query) } -> std::same_as<bool>;
};
/// Converts to Subject. If `to_others`, it also converts to each type for which the SDK would not call may_read().
template <class A, class Subject, bool to_others>
struct ReadProbe {
  template <class Qualified, class T = std::remove_const_t<Qualified>>
    requires std::same_as<T, Subject> ||
             (to_others && !((std::same_as<T, std::string_view> || Message<T>) && ChecksRead<A, T>))
  operator Qualified&() const;
};
/// True if A has a may_read() for Subject, and another that would be ignored. Overload resolution precedes the access
/// check, so even a private overload makes the second call ambiguous.
template <class A, class Subject>
concept HidesRead =
    ChecksRead<A, ReadProbe<A, Subject, false>> &&
    !requires(A& actor, const ReadProbe<A, Subject, true>& subject, Query& query) { actor.may_read(subject, query); };
/// True if A has a may_read() with a slightly wrong signature, such as a missing const. That must be a compile error,
/// because ignoring the function would let every client read the stream.
template <class A, class Subject>
concept MisdeclaresRead = HidesRead<A, Subject> || (!ChecksRead<A, Subject> &&
   (requires(A& actor, Subject& subject, Query& query) { actor.may_read(subject, query); } ||
    requires(A& actor, Subject& subject, Context& cx) { actor.may_read(subject, cx); } ||
    requires(A& actor, Subject& subject, Principal principal) { actor.may_read(subject, principal); } ||
    requires(A& actor, Subject& subject) { actor.may_read(subject); }));

LOCKSTEP_DECLARES(may_read);

template <class A>
bool may_read_stream(const std::byte* root, std::string_view stream, const Query& query) {
  return std::launder(reinterpret_cast<const A*>(root))->may_read(stream, query);
}

template <class A, class E>
bool may_read_event(const std::byte* root, const std::byte* message, const Query& query) {
  return std::launder(reinterpret_cast<const A*>(root))->may_read(decode<E>(message), query);
}

template <class A, class E>
consteval EventType event_type() {
  EventType result{.id = message_id<E>, .name = E::GetFullyQualifiedName(), .schema = schema_of<E>()};
  if constexpr (ChecksRead<A, E>) result.may_read = may_read_event<A, E>;
  return result;
}

template <class A, class E, bool is_filtered>
consteval bool check_filter() {
  if constexpr (is_filtered && !ChecksRead<A, E>)
    compile_error<"{0}::may_read() covers only some event types of a stream; add an overload for {1}", A, E>();
  return true;
}

template <class A, class S>
struct EventTable;
template <class A, bool is_held, std::uint32_t bytes, class... Events>
struct EventTable<A, BasicStream<is_held, bytes, Events...>> {
  static constexpr EventType value[] = {event_type<A, Events>()...};
  static constexpr bool is_filtered = (ChecksRead<A, Events> || ...);
  static constexpr bool is_misdeclared = (MisdeclaresRead<A, Events> || ...);
  static_assert((check_filter<A, Events, is_filtered>() && ...));
};

template <class A>
consteval auto public_streams_of() {
  if constexpr (requires { typename A::PublicStreams; }) {
    return typename A::PublicStreams{};
  } else {
    return PublicStreams<>{};
  }
}

/// Finds the streams in actor type A and in its nested structs.
template <class A>
struct StreamSearch {
  StreamType* found = nullptr;  ///< Receives the streams, unless it is null.
  std::size_t count = 0;
  std::uint64_t capacity_bytes = 0;
  bool is_checked = ChecksRead<A, std::string_view>;
  bool is_misdeclared = MisdeclaresRead<A, std::string_view>;

  constexpr StreamSearch run() {
    add_fields<A>(0, FieldTypes<A>{}, std::make_index_sequence<FieldTypes<A>::size>{});
    return *this;
  }

  template <class Owner, class... Fields, std::size_t... Index>
  constexpr void add_fields([[maybe_unused]] std::uint32_t offset, TypeList<Fields...>, std::index_sequence<Index...>) {
    (add_field<Owner, Index, std::remove_cv_t<Fields>>(offset +
                                                       static_cast<std::uint32_t>(field_offsets<Owner>[Index])),
     ...);
  }

  template <class Owner, std::size_t Index, class Field>
  constexpr void add_field([[maybe_unused]] std::uint32_t offset) {
    if constexpr (IsStream<Field>) {
      constexpr std::string_view name = field_name<Owner, Index>;
      StreamType stream{.id = name_id(name),
                        .name = name,
                        .offset = offset,
                        .access = checked_access<A, public_streams_of<A>().access_to(name)>(),
                        .is_held = Field::retention.is_held,
                        .events = EventTable<A, Field>::value};
      if constexpr (ChecksRead<A, std::string_view>) stream.may_read = may_read_stream<A>;
      if (found != nullptr) found[count] = stream;
      ++count;
      capacity_bytes += Field::retention.capacity_bytes;
      is_checked = is_checked || EventTable<A, Field>::is_filtered;
      is_misdeclared = is_misdeclared || EventTable<A, Field>::is_misdeclared;
    } else if constexpr (std::is_class_v<Field> && !Container<Field>) {
      add_fields<Field>(offset, FieldTypes<Field>{}, std::make_index_sequence<FieldTypes<Field>::size>{});
    }
  }
};

consteval bool have_distinct_ids(std::span<const StreamType> streams) {
  for (const StreamType& stream : streams) {
    if (std::ranges::count(streams, stream.id, &StreamType::id) != 1) return false;
  }
  return true;
}

template <class A, std::uint64_t arena_bytes>
struct StreamTable {
  static constexpr StreamSearch<A> all = StreamSearch<A>{}.run();
  static constexpr auto value = [] {
    std::array<StreamType, all.count> streams{};
    StreamSearch<A>{streams.data()}.run();
    return streams;
  }();

  static consteval void check() {
    if constexpr (!have_distinct_ids(value))
      compile_error<"two streams of {0} have the same name or name hash; rename one", A>();
    if constexpr (std::cmp_not_equal(std::ranges::count_if(value, &StreamType::is_public),
                                     public_streams_of<A>().count))
      compile_error<"{0}::PublicStreams lists a name twice, or a name that is not a stream field of the actor", A>();
    if constexpr (all.capacity_bytes > arena_bytes / 2)
      compile_error<
          "the streams of {0} exceed half of its arena; raise `static constexpr std::uint64_t arena_bytes`, which is "
          "16 MiB by default",
          A>();
    if constexpr (all.count != 0 && ((!all.is_checked && Declares_may_read<A>) || all.is_misdeclared))
      compile_error<
          "{0}::may_read() would never be called; declare it as public `bool may_read(std::string_view stream, const "
          "lockstep::Query&) const` or `bool may_read(const Event&, const lockstep::Query&) const`",
          A>();
  }
};

}  // namespace detail
}  // namespace lockstep
