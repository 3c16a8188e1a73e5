// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Answers the stream reads of one executor. A read that finds no event waits until its actor publishes or stops, or
/// for at most stream_wait_ns. The read of a live query waits for any change of its actor instead.
///
/// Clients take turns with their reads, between batches. Each client I/O thread (perimeter) is sent a limited number of
/// bytes at a time, and gets more only after it has consumed them. Stream events therefore cannot fill the ring that
/// they share with replies.
///
/// Another system must act only on what this group cannot lose. The events of a HeldStream, and the replies to the
/// queries of a link, are therefore held here until a quorum has synced the state from which they were read. Executor
/// thread only.

#include <cstdint>
#include <deque>
#include <span>
#include <unordered_map>
#include <vector>

#include "runtime/core/frames.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/queries/client_turns.hpp"
#include "runtime/queries/query_runner.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

/// Reads one page of events from an actor's event stream: checks the subscriber's position, applies the actor's
/// may_read() and copies the events. A read runs as a query, so a may_read() that throws, crashes or loops fails only
/// that read.
///
/// Executor thread only, between batches.
class StreamReader {
 public:
  struct Page {
    StreamPage header = {};
    TrapKind trap = TrapKind::none;  ///< Without an error in `header`, TrapKind::refused marks the event as a refusal.
    std::vector<std::byte> events = {};
    std::size_t examined_bytes = 0;  ///< Size of the events read, including those that may_read() rejected.
    bool needs_sync = false;         ///< It has events of a HeldStream.
  };

  StreamReader(ActorHost& host, QueryRunner& runner) : host_(host), runner_(runner) {}

  /// Reads the next page of `request.stream`, which the actor's type must declare.
  /// The result is valid until the next call.
  [[nodiscard]] const Page& read(const Address& address, const StreamRead& request, const ExecutedPoint& executed,
                                 RouteId route);
  /// Runs a live query if its actor has changed since `request.seen`. The page has the result if that has changed too.
  /// `message` must be verified and 16-byte aligned. The result is valid until the next call.
  [[nodiscard]] const Page& run_query(const Address& address, const StreamRead& request,
                                      std::span<const std::byte> message, const ExecutedPoint& executed, RouteId route);

 private:
  void start_page(const StreamRead& request, const ExecutedPoint& executed);
  void add_event(const PageEvent& event, const std::byte* message);
  void read_actor(const std::byte* root, const Query& query);
  [[nodiscard]] bool check_position(const detail::EventLog& log);
  void check_other_actor(const StreamPosition& oldest);
  void copy_events(const std::byte* root, const Query& query);

  ActorHost& host_;
  QueryRunner& runner_;
  const StreamType* stream_ = nullptr;
  StreamRead request_;
  ExecutedPoint executed_;
  Page page_;
};

class StreamServer {
 public:
  /// Serves the streams of the actors in `host`. Sends the results through `replies`, one ring per client I/O thread.
  StreamServer(ActorHost& host, QueryRunner& runner, std::span<ByteRing* const> replies,
               const std::atomic<std::uint64_t>* synced, const TimeSlice::Limit& slice);

  [[nodiscard]] bool is_synced(std::uint64_t batch) const {
    return synced_ == nullptr || batch <= synced_->load(std::memory_order_relaxed);
  }
  /// Sends the reply to a query once `batch` is synced. Returns false if too much is held already.
  [[nodiscard]] bool hold_reply(const QueryFrame& query, const EffectHeader& reply, std::uint64_t batch);

  /// Queues a subscriber's request for the next events of a stream. `frame` is a QueryFrame that holds a StreamRead.
  void add(std::span<const std::byte> frame);
  [[nodiscard]] bool has_reads() const { return reads_ != 0; }
  /// Returns true if a read is ready for serve(), as opposed to waiting for an event.
  [[nodiscard]] bool has_ready_reads() const;
  /// Marks reads as ready for serve() if they have timed out waiting for an event. Unlike serve(), this function may be
  /// called during a batch.
  void expire(std::int64_t now_ns);
  /// Serves the stream reads that are ready, up to a limit on bytes and time per client I/O thread. Returns the number
  /// served.
  int serve(const ExecutedPoint& executed);
  /// Returns the monotonic time at which to call expire().
  [[nodiscard]] std::int64_t deadline_ns() const {
    if (!has_reads()) return INT64_MAX;
    return held_.empty() ? next_expiry_ns_ : now_ns_ + sync_poll_ns;
  }

 private:
  /// Limits the work of one serve() call to about this many bytes of events per client I/O thread. A read that finds
  /// few or no events still takes time, so it is charged at least `min_read_bytes`.
  static constexpr std::size_t turn_bytes = 64U << 10U;
  static constexpr std::size_t min_read_bytes = 2U << 10U;
  static constexpr std::size_t max_held_bytes = 16U << 20U;  // Subscribers can take half.
  static constexpr std::int64_t sync_poll_ns = 500'000;

  struct HeldFrame {
    std::uint64_t batch = 0;
    std::vector<std::byte> bytes;  // Starts with a ReplyFrame.
  };

  struct Read {
    RouteId route = RouteId::none;
    std::uint64_t id = 0;
    Address actor = {};
    StreamRead request = {};
    std::int64_t expiry_ns = 0;  // Time at which to answer the read even if there are no new events.
    std::vector<std::byte> query = {};
  };
  struct Queue {
    ByteRing* ring = nullptr;
    // Position in `ring` that the client I/O thread must read up to before it is sent more events.
    std::uint64_t turn_end = 0;
    ClientQueue<Read> ready = {};
  };

  void make_ready(Read&& read);
  void await_change(Read&& read);
  int serve_queue(Queue& queue, const ExecutedPoint& executed);
  [[nodiscard]] bool must_wait(const Read& read, const StreamPage& page) const;
  [[nodiscard]] bool send(ByteRing& ring, const Read& read, const StreamReader::Page& page, std::uint64_t batch);
  [[nodiscard]] std::span<std::byte> hold(std::size_t bytes, std::uint64_t batch);
  int send_synced();

  ActorHost& host_;
  StreamReader reader_;
  std::vector<Queue> queues_;
  std::unordered_map<ChangeWatch::Bucket, std::vector<Read>> waiting_;
  const std::atomic<std::uint64_t>* synced_;
  TimeSlice::Limit slice_;
  std::deque<HeldFrame> held_;
  std::size_t held_bytes_ = 0;
  std::size_t reads_ = 0;  // Includes the held frames.
  std::int64_t now_ns_ = 0;
  std::int64_t next_expiry_ns_ = 0;
};

}  // namespace lockstep
