// SPDX-License-Identifier: Apache-2.0
#include "runtime/queries/query_server.hpp"

#include <algorithm>

#include "lockstep/detail/siphash.hpp"

namespace lockstep {

QueryServer::QueryServer(Executor& executor, const Options& options)
    : executor_(executor),
      options_(options),
      runner_(*executor.options().application, executor.options().genesis.hash_secret, executor.host(),
              options.directory) {
  if (options.directory != nullptr) options.directory->add(executor.options().index, executor.host());
}

[[gnu::noinline]] int QueryServer::serve_queries(bool may_run_global) {
  has_global_query_ = false;
  executor_.cancel_prepare();
  if (executor_.is_in_batch()) return 0;
  if (State seen = state_.load(); seen != State::serving) {
    const bool has_just_stopped = seen == State::stopping && state_.compare_exchange_strong(seen, State::stopped);
    return has_just_stopped ? 1 : 0;
  }

  const bool is_global_turn = may_run_global && options_.directory != nullptr;
  if (is_global_turn) {
    options_.directory->begin_turn();
    // The first ring could otherwise use up every turn.
    if (ring_order_.size() > 1) std::ranges::rotate(ring_order_, ring_order_.begin() + 1);
  }
  // A limit per call keeps a flood of queries from starving batches. It is lower while other executors wait.
  const int limit = is_global_turn && executor_.options().placement->executors() > 1 ? 8 : 256;
  int served = 0;
  if (deferred_.empty()) [[likely]] {
    TimeSlice slice(options_.slice);
    for (ByteRing* ring : ring_order_) served += serve_ring(*ring, limit, may_run_global, slice);
  } else {
    served = serve_deferred(limit, may_run_global);
  }
  executor_.router().release_replies();
  if (large_replies_.has_news()) [[unlikely]]
    large_replies_.forget(!deferred_.empty() || std::ranges::any_of(options_.queries, &ByteRing::has_frames));
  return served;
}

[[gnu::always_inline]] inline int QueryServer::serve_ring(ByteRing& ring, int limit, bool may_run_global,
                                                          TimeSlice& slice) {
  if (!deferred_.empty()) return 0;  // An earlier ring has ended the slice.

  int prefetched = executor_.options().application->has_prefetch_hints() ? 0 : limit;
  int served = 0;
  // A blocked reply refers to memory that the next query overwrites.
  for (; executor_.router().flush() && served != limit; ++served) {
    const std::span<const std::byte> frame = ring.peek();
    if (frame.empty()) break;
    if (served == prefetched) prefetched += prefetch_queries(ring);

    has_principals_ |= frame_at<QueryFrame>(frame).principal != anonymous;
    const bool must_wait = (has_principals_ && slice.is_over()) || !accept_query(frame, may_run_global);
    if (must_wait) [[unlikely]] {
      if (has_principals_) defer_queries();
      break;
    }
    ring.release();
  }
  ring.flush();
  return served;
}

[[gnu::noinline]] void QueryServer::defer_queries() {
  const HashSecret& secret = executor_.options().genesis.hash_secret;
  // One query from each ring in turn, because the limit may not leave room for all.
  for (bool has_more = true; has_more && deferred_bytes_ < max_deferred_bytes;) {
    has_more = false;
    for (ByteRing* const ring : ring_order_) {
      const std::span<const std::byte> frame = ring->peek();
      if (frame.empty()) continue;

      const auto& query = frame_at<QueryFrame>(frame);
      if (query.message_type == stream_read_type) {
        streams_.add(frame);
      } else {
        deferred_.push({frame.begin(), frame.end()}, siphash13(secret, std::as_bytes(std::span(&query.principal, 1))));
        deferred_bytes_ += frame.size();
      }
      ring->release();
      has_more = true;
    }
  }

  for (ByteRing* const ring : ring_order_) ring->flush();
}

[[gnu::noinline]] int QueryServer::serve_deferred(int limit, bool may_run_global) {
  static_assert(__STDCPP_DEFAULT_NEW_ALIGNMENT__ >= 16, "a deferred message must be aligned");
  defer_queries();

  int served = 0;
  TimeSlice slice(options_.slice);
  for (; !deferred_.empty() && executor_.router().flush() && served != limit && !slice.is_over(); ++served) {
    if (!accept_query(deferred_.front(), may_run_global)) break;
    deferred_bytes_ -= deferred_.front().size();
    deferred_.pop();
  }
  return served;
}

/// Runs a query, returns it to its sender, or queues it as a stream read. Returns false if it must wait for a turn.
[[gnu::always_inline]] inline bool QueryServer::accept_query(std::span<const std::byte> frame, bool may_run_global) {
  const auto& query = frame_at<QueryFrame>(frame);
  if (query.message_type == stream_read_type) [[unlikely]] {
    streams_.add(frame);
    return true;
  }
  if (!large_replies_.empty() && return_query(frame)) [[unlikely]]
    return true;
  const auto is_global = [&] {
    const Handler* const handler = executor_.options().application->find(query.actor_type, query.message_type);
    return handler != nullptr && handler->is_global;
  };
  std::int64_t next_timer_ns = executor_.host().actors().derived().earliest_deadline_ns();
  if (options_.directory != nullptr && is_global()) [[unlikely]] {
    has_global_query_ = !may_run_global || !options_.directory->admit_query();
    if (has_global_query_) return false;
    next_timer_ns = options_.directory->earliest_deadline_ns();
  }
  run_query(query, next_timer_ns);
  return true;
}

[[gnu::always_inline]] inline void QueryServer::run_query(const QueryFrame& query, std::int64_t next_timer_ns) {
  const ExecutedPoint executed = executor_.executed();
  // A query never sees the deadline of a timer that has not fired.
  const std::int64_t max_time_ns = std::max(executed.time_ns + 1, next_timer_ns) - 1;
  Delivery& delivery = query_;  // The other fields keep their defaults.
  delivery.target.type = query.actor_type;
  delivery.target.key = query.key;
  if (query.key_bytes != 0 || !delivery.target.string_key.empty()) delivery.target.string_key = query.string_key();
  delivery.message_type = query.message_type;
  delivery.payload = query.payload();
  delivery.cause_seq = executed.seq;
  delivery.stamp_ns = std::max(executed.time_ns, std::min(query.arrival_ns, max_time_ns));
  delivery.requester = Requester::of_connection(query.route);
  delivery.request = query.request;
  delivery.principal = query.principal;
  const EffectHeader& reply = runner_.reply(delivery);
  large_replies_.note_reply(query, reply.length);
  // Another group acts on what a relay reads, so that reply waits until this group cannot lose the state.
  const bool is_for_relay =
      query.actor_type == detail::link_type && reply.kind == EffectKind::reply && reply.trap == TrapKind::none;
  if (!is_for_relay || streams_.is_synced(executed.batch)) [[likely]] {
    executor_.router().send_reply({query.route}, query.request, reply);
  } else if (!streams_.hold_reply(query, reply, executed.batch)) {
    executor_.router().send_rejection({query.route}, query.request, wire::WireError::overload);
  }
}

/// Returns the number of queries that it has covered, which is at least 1.
[[gnu::noinline]] int QueryServer::prefetch_queries(ByteRing& ring) {
  const QueryFrame* queries[Prefetcher::window];
  std::size_t count = 0;
  ring.look_ahead([&](std::span<const std::byte> frame) {
    queries[count++] = &frame_at<QueryFrame>(frame);
    return count != std::size(queries);
  });
  Prefetcher& prefetcher = executor_.prefetcher();
  if (!prefetcher.begin(count, /*may_follow_hints=*/true)) return static_cast<int>(count);
  for (const QueryFrame* const query : std::span(queries, count))
    prefetcher.add({query->actor_type, 0, query->key}, query->message_type, query->payload().data());
  prefetcher.run();
  return static_cast<int>(count);
}

/// Sends a query back to its client I/O thread, and returns true, if the client has been sent enough large replies.
[[gnu::noinline]] bool QueryServer::return_query(std::span<const std::byte> frame) {
  const auto& query = frame_at<QueryFrame>(frame);
  if (query.length > executor_.options().genesis.message_bytes || !large_replies_.postpones(query)) return false;
  frame = frame.first(sizeof query + query.length);
  returned_.assign(frame.begin(), frame.end());
  executor_.router().send_notice(
      {.route = query.route, .length = static_cast<std::uint32_t>(frame.size()), .outcome = Outcome::postponed},
      returned_.data());
  return true;
}

int QueryServer::serve_stream_reads(std::int64_t now_ns) {
  executor_.cancel_prepare();
  streams_.expire(now_ns);
  if (executor_.is_in_batch() || state_.load() != State::serving) return 0;
  const int served = streams_.serve(executor_.executed());
  if (served != 0) executor_.router().note_replies();
  executor_.router().release_replies();
  return served;
}

}  // namespace lockstep
