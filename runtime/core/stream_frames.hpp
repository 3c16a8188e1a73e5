// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The frames with which a client I/O thread (perimeter) reads an actor's event stream, one page of events at a time.
/// The perimeter sends a QueryFrame with a StreamRead, and gets exactly one ReplyFrame with a StreamPage. Executors
/// keep no state between reads, so a page can be discarded and read again.

#include <cstdint>
#include <span>

#include "lockstep/wire.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {

/// A request to read stream events reaches the executor as a QueryFrame with this message_type.
inline constexpr std::uint32_t stream_read_type = 0;
/// An executor replies to a stream read within this time, even if the stream has no new events.
inline constexpr std::int64_t stream_wait_ns = 1'000'000'000;

struct StreamRead {
  StreamPosition position = {};
  std::uint64_t principal = 0;
  std::uint32_t stream = 0;
  StreamStart start = StreamStart::position;
  /// Limit on the total size of the events to examine. The first event may exceed it. If 0, the read returns only the
  /// start position and no events.
  std::uint32_t max_bytes = 0;
  /// True for a subscription's first read, which is answered at once. Later reads wait for new events.
  bool is_first = true;
};

/// Header of each event in the reply to a stream read. The event's message follows it, padded to 16 bytes.
struct PageEvent {
  StreamPosition position = {};
  std::uint32_t message_type = 0;
  std::uint32_t length = 0;

  [[nodiscard]] std::size_t bytes() const { return sizeof(PageEvent) + ((length + 15U) & ~15U); }
  [[nodiscard]] std::span<const std::byte> message() const {
    return {reinterpret_cast<const std::byte*>(this + 1), length};
  }
};

struct alignas(16) StreamPage {
  StreamPosition start = {};  ///< The position before the page's events.
  /// Tells the subscriber whether it missed anything before `start`. `heartbeat` means that it did not. `gap` means
  /// that unread events were dropped. `reset` means that the actor stopped, or that the requested position does not
  /// belong to this stream.
  StreamItemKind kind = StreamItemKind::heartbeat;
  wire::WireError error = {};  ///< Nonzero if the read failed. The detail is in the ReplyFrame.
  StreamPosition end = {};     ///< Where the next read starts.
};
static_assert(sizeof(PageEvent) == 32 && sizeof(StreamPage) == 64, "messages must be 16-byte aligned");

/// Calls visit(event) for each PageEvent in the bytes that follow a StreamPage.
template <class Visit>
void for_each_page_event(std::span<const std::byte> events, Visit&& visit) {
  for (; !events.empty(); events = events.subspan(frame_at<PageEvent>(events).bytes()))
    visit(frame_at<PageEvent>(events));
}

}  // namespace lockstep
