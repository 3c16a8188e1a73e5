// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads one page of events from an actor's event stream: checks the subscriber's position, applies the actor's
/// may_read() and copies the events. A read runs as a query, so a may_read() that throws, crashes or loops fails only
/// that read.
///
/// Executor thread only, between batches.

#include <cstdint>
#include <span>
#include <vector>

#include "runtime/core/stream_frames.hpp"
#include "runtime/executor/actor_host.hpp"

namespace lockstep {

/// The end of the last batch that an executor has run.
struct ExecutedPoint {
  std::uint64_t batch = 0;
  std::uint64_t seq = 0;
  std::int64_t time_ns = 0;
};

class StreamReader {
 public:
  struct Page {
    StreamPage header = {};
    TrapKind trap = TrapKind::none;
    std::vector<std::byte> events = {};
    std::size_t examined_bytes = 0;  ///< Size of the events read, including those that may_read() rejected.
  };

  explicit StreamReader(ActorHost& host) : host_(host) {}

  /// Reads the next page of `request.stream`, which the actor's type must declare.
  /// The result is valid until the next call.
  [[nodiscard]] const Page& read(const Address& address, const StreamRead& request, const ExecutedPoint& executed,
                                 RouteId route);

 private:
  void read_actor(const std::byte* root, const Query& query);
  [[nodiscard]] bool check_position(const detail::EventLog& log);
  void check_other_actor(const StreamPosition& oldest);
  void copy_events(const std::byte* root, const Query& query);

  ActorHost& host_;
  const StreamType* stream_ = nullptr;
  StreamRead request_;
  ExecutedPoint executed_;
  Page page_;
};

}  // namespace lockstep
