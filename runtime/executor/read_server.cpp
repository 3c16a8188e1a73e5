// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/read_server.hpp"

#include <algorithm>
#include <utility>

namespace lockstep {

ReadServer::ReadServer(ReadQueue* queue, std::uint32_t executor, std::uint32_t shards, ActorHost& host,
                       EffectRouter& router)
    : queue_(queue), shards_(shards), host_(host), router_(router) {
  if (queue != nullptr) rings_ = {&queue->ring(executor, false), &queue->ring(executor, true)};
}

bool ReadServer::has_reads() const {
  return std::ranges::any_of(rings_, &ByteRing::has_frames);
}

/// Returns the oldest read that is not cancelled, or an empty span.
std::span<const std::byte> ReadServer::peek(ByteRing& ring) {
  for (;; ring.release(), ++cancelled_) {
    const std::span<const std::byte> frame = ring.peek();
    if (frame.empty() || !queue_->is_cancelled(frame_at<ReadFrame>(frame))) return frame;
  }
}

int ReadServer::run_ready(const BatchHeader& executed) {
  constexpr int reads_per_ring = 256;  // A client that keeps a ring full must not delay batches forever.
  int done = 0;
  for (ByteRing* const ring : rings_) {
    if (ring->is_empty()) continue;
    const std::int64_t max_time_ns = std::max(executed.last_time_ns + 1, host_.earliest_deadline_ns()) - 1;
    for (int taken = 0; router_.flush() && taken != reads_per_ring; ++taken, ++done) {
      const std::span<const std::byte> frame = peek(*ring);
      if (frame.empty()) break;
      const auto& read = frame_at<ReadFrame>(frame);
      if (read.batch > executed.index || read.time_ns > max_time_ns || !queue_->is_confirmed(read)) break;
      run(frame, std::max(read.time_ns, executed.last_time_ns));
      ring->release();
    }
    ring->flush();
  }
  return done + std::exchange(cancelled_, 0);
}

bool ReadServer::run_overtaken(std::uint64_t seq, std::int64_t time_ns) {
  std::uint64_t first_seq = UINT64_MAX;
  for (ByteRing* const ring : rings_) {
    std::span<const std::byte> frame = peek(*ring);
    for (; !frame.empty() && frame_at<ReadFrame>(frame).seq < seq; frame = peek(*ring)) {
      if (delayed_.empty() || !delay(frame)) run(frame, time_ns);
      ring->release();
      if (!router_.flush()) return false;
    }
    if (!frame.empty()) first_seq = std::min(first_seq, frame_at<ReadFrame>(frame).seq);
  }
  first_seq_ = first_seq;
  return true;
}

void ReadServer::run(std::span<const std::byte> frame, std::int64_t time_ns) {
  const auto& read = frame_at<ReadFrame>(frame);
  const QueryFrame& query = read.query;
  const Delivery delivery{.target = {query.actor_type, 0, query.key},
                          .message_type = query.message_type,
                          .payload = frame.subspan(sizeof read),
                          .cause_seq = read.seq,
                          .stamp_ns = time_ns,
                          .session = query.route,
                          .request = query.request,
                          .principal = query.principal};
  router_.send_reply({query.route}, query.request, host_.reply(delivery, ActorHost::IfMissing::use_initial_state));
}

/// If backpressure is delaying a request in the read's shard, queues a copy of the read behind that request and returns
/// true.
bool ReadServer::delay(std::span<const std::byte> frame) {
  const QueryFrame& query = frame_at<ReadFrame>(frame).query;
  const auto shard = delayed_.find(shard_of({query.actor_type, 0, query.key}, shards_));
  if (shard == delayed_.end()) return false;
  shard->second.reads[shard->second.last_seq].emplace_back(frame.begin(), frame.end());
  return true;
}

void ReadServer::note_delayed(std::uint32_t shard, std::uint64_t seq) {
  delayed_[shard].last_seq = seq;
}

void ReadServer::note_resumed(std::uint32_t shard, const RecordHeader& request) {
  DelayedShard& delayed = delayed_.at(shard);
  if (auto reads = delayed.reads.extract(request.seq)) resumed_ = std::move(reads.mapped());
  resumed_ns_ = request.timestamp_ns;
  if (delayed.last_seq == request.seq) delayed_.erase(shard);
}

bool ReadServer::run_resumed() {
  while (!resumed_.empty()) {
    run(resumed_.front(), resumed_ns_);
    resumed_.pop_front();
    if (!router_.flush()) return false;
  }
  return true;
}

}  // namespace lockstep
