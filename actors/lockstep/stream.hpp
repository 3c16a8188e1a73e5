// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A stream is a bounded log of events that clients can subscribe to (docs/guides/streams.md). The stream's name is the
/// name of its field in the actor. That field must not be inside a container. Use it only inside a handler or query.
///
///     lockstep::Stream<4 << 20, Trade, Quote> feed;  // Keeps the latest 4 MiB of events.
///     using PublicStreams = lockstep::PublicStreams<"feed">;
///
///     cx.publish<Trade>(feed, price, quantity);
///     q.reply<Depth>(levels, feed.end());
///
/// An event takes 16 bytes plus its message, rounded up to 16 bytes.

#include "lockstep/access.hpp"
#include "lockstep/detail/event_log.hpp"
#include "lockstep/migrate.hpp"
#include "lockstep/receives.hpp"

namespace lockstep {

/// The implementation of Stream and HeldStream. Declare fields with one of those two names.
template <bool is_held, std::uint32_t capacity_bytes, class... Events>
class BasicStream {
  static_assert(capacity_bytes >= 256 && capacity_bytes <= 1U << 30U && capacity_bytes % 16 == 0,
                "lockstep: the capacity of a stream is in bytes, and must be a multiple of 16 from 256 to 1 GiB");
  static_assert(detail::MessageList<Events...>::count != 0, "lockstep: a stream must list at least one event type");

 public:
  static constexpr detail::StreamRetention retention{capacity_bytes, is_held};

  BasicStream() = default;
  // A stream cannot be copied or assigned, because an assignment could make it reuse event numbers.
  BasicStream(const BasicStream&) = delete;
  BasicStream& operator=(const BasicStream&) = delete;

  /// Returns the number of events that the stream holds.
  [[nodiscard]] std::uint64_t size() const { return log_.size(); }
  [[nodiscard]] bool empty() const { return size() == 0; }
  /// Returns the position after the latest event. It can be passed for a `string` field of a message.
  [[nodiscard]] StreamPosition end() const { return log_.position(log_.stored().last); }
  /// Returns the position before the oldest event that the stream holds.
  [[nodiscard]] StreamPosition oldest() const { return log_.position(log_.stored().dropped); }

  /// Returns event `number`, or null if the stream does not hold it or it is not an E. The next publish() to this
  /// stream invalidates the pointer.
  template <Message E>
  [[nodiscard]] const E* get_if(std::uint64_t number) const {
    if (!log_.stored().holds(number)) return nullptr;
    const detail::StoredEvent& event = log_.at(number);
    if (event.message_type != message_id<E>) return nullptr;
    return &decode<E>(detail::invalidatable(event.message().data(), event.length));
  }

  /// Drops the events up to and including event `number`, if any remain. Traps with TrapKind::misuse if that event has
  /// not been published.
  void release(std::uint64_t number)
    requires is_held
  {
    detail::require(number <= log_.stored().last, "release() requires the number of a published event");
    while (log_.stored().dropped < number) log_.drop_oldest();
    if constexpr (capacity_bytes > detail::EventLog::max_kept_block_bytes) {
      if (log_.stored().block_bytes > detail::EventLog::max_kept_block_bytes) log_.note_spare_capacity();
    }
  }
  /// Returns true if the stream has room for one event whose encoded size is `message_bytes`.
  [[nodiscard]] bool has_room(std::uint64_t message_bytes) const
    requires is_held
  {
    return log_.has_room(message_bytes, capacity_bytes);
  }

 private:
  friend class Context;

  detail::EventLog log_;
};

/// A stream that drops its oldest events when it is full.
template <std::uint32_t capacity_bytes, class... Events>
using Stream = BasicStream<false, capacity_bytes, Events...>;

/// A stream that keeps each event until a handler calls release(). Publishing to a full stream fails the handler with
/// TrapKind::stream_full.
template <std::uint32_t capacity_bytes, class... Events>
using HeldStream = BasicStream<true, capacity_bytes, Events...>;

/// Lists the streams that services may subscribe to. A user may subscribe only to those in for_owner() or for_users().
/// The actor can also check each subscriber with either or both of:
///
///     bool may_read(std::string_view stream, const Query&) const;  // False ends the subscription.
///     bool may_read(const Event&, const Query&) const;             // False hides one event.
template <detail::PublicStream... streams>
struct PublicStreams {
  static constexpr std::size_t count = sizeof...(streams);
  static constexpr Access access_to([[maybe_unused]] std::string_view stream) {
    return std::max({Access::none, (stream == streams.name ? streams.access : Access::none)...});
  }
};

template <bool is_held, std::uint32_t capacity_bytes, class... Events>
struct ContainerTraits<BasicStream<is_held, capacity_bytes, Events...>> {
  static constexpr std::string_view kind = is_held ? "held_stream/1" : "stream/1";
  static constexpr std::uint64_t parameter = capacity_bytes;
  using Elements = TypeList<detail::StoredEvent>;
};

template <>
struct ContainerTraits<detail::StoredEvent> {
  static constexpr std::string_view kind = "event/1";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<>;
};

}  // namespace lockstep
