// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A StreamPosition is a place between two events of one stream. It means the same on every node of the cluster, and
/// stays valid across restarts and upgrades. A subscription from a position receives the events after it.

#include <array>
#include <charconv>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace lockstep {

/// A point between two events of an actor's stream, from which a subscriber can resume. The default value is the
/// position before the first event that the actor ever publishes.
struct StreamPosition {
  /// Index of the batch that created the actor. If the actor did not exist yet (see has_actor()), a lower bound on that
  /// index.
  std::uint64_t born = 0;
  std::uint64_t number = 0;  ///< Number of the preceding event. Events are numbered consecutively from 1.
  /// Context::now() of the preceding event. If no event precedes the position, this field is a flag instead: 1 if the
  /// actor existed when the position was taken, and 0 if not.
  std::int64_t time_ns = 0;

  friend bool operator==(const StreamPosition&, const StreamPosition&) = default;

  /// Returns false if the position was taken before the actor was created.
  [[nodiscard]] bool has_actor() const { return number != 0 || time_ns != 0; }

  using TextBuffer = std::array<char, 64>;
  /// Returns the form that replies, HTTP and the command line use, such as "3-17-1798202558000000000".
  [[nodiscard]] std::string_view text(TextBuffer& buffer) const {
    char* at = buffer.data();
    for (const std::uint64_t part : {born, number, static_cast<std::uint64_t>(time_ns)}) {
      at = std::to_chars(at, at + 20, part).ptr;
      *at++ = '-';
    }
    return {buffer.data(), at - 1};
  }
  [[nodiscard]] std::string text() const {
    TextBuffer buffer;
    return std::string(text(buffer));
  }

  /// Returns nullopt unless `input` is a result of text().
  [[nodiscard]] static std::optional<StreamPosition> parse(std::string_view input) {
    std::uint64_t parts[3] = {};
    const char* at = input.data();
    const char* const end = at + input.size();
    for (std::uint64_t& part : parts) {
      at = std::from_chars(at, end, part).ptr;
      if (at != end) ++at;
    }
    const StreamPosition position{parts[0], parts[1], static_cast<std::int64_t>(parts[2])};
    TextBuffer buffer;
    return position.text(buffer) == input ? std::optional(position) : std::nullopt;
  }

  /// Writes text() to a FlatBufferBuilder, so that a position can be passed for a `string` field of a message.
  template <class Builder>
  auto operator()(Builder& builder) const {
    TextBuffer buffer;
    const std::string_view characters = text(buffer);
    return builder.CreateString(characters.data(), characters.size());
  }
};
static_assert(sizeof(StreamPosition) == 24);

/// Selects the first event of a subscription.
enum class StreamStart : std::uint32_t {
  position = 0,  ///< The event after a given position.
  oldest = 1,    ///< The oldest event that the stream still holds.
  end = 2,       ///< The next event that is published on the node that serves the subscription.
};

/// The kinds of item that a subscriber receives. Every item carries the position from which to resume after it.
enum class StreamItemKind : std::uint32_t {
  event = 1,
  heartbeat = 2,  ///< Confirms a new subscription, and repeats about once a second while there is no event.
  gap = 3,        ///< Unread events were dropped. The subscription continues with the oldest remaining event.
  /// The actor stopped, or the position does not match this stream, as after a restore from a backup. The subscription
  /// continues with the oldest event.
  reset = 4,
};

}  // namespace lockstep
