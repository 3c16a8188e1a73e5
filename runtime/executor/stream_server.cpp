// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/stream_server.hpp"

#include <algorithm>
#include <cstring>

namespace lockstep {

StreamServer::StreamServer(ActorHost& host, std::span<ByteRing* const> replies) : host_(host), reader_(host) {
  for (ByteRing* const ring : replies) queues_.push_back({ring});
}

void StreamServer::add(std::span<const std::byte> frame) {
  const auto& query = frame_at<QueryFrame>(frame);
  const auto& request = frame_at<StreamRead>(frame.subspan(sizeof query));
  make_ready({query.route, query.request, {query.actor_type, 0, query.key}, request, next_expiry_ns_});
  ++reads_;
}

bool StreamServer::has_ready_reads() const {
  return std::ranges::any_of(queues_, [](const Queue& queue) { return !queue.ready.empty(); });
}

void StreamServer::expire(std::int64_t now_ns) {
  if (now_ns < next_expiry_ns_) return;
  next_expiry_ns_ = now_ns + stream_wait_ns;
  for (const auto& [bucket, reads] : waiting_)
    for (const Read& read : reads) make_ready(read);
  waiting_.clear();
}

int StreamServer::serve(const ExecutedPoint& executed) {
  host_.publishers().take_changes([this](PublisherWatch::Bucket bucket) {
    std::vector<Read>& reads = waiting_[bucket];
    for (const Read& read : reads) make_ready(read);
    reads.clear();
  });
  int handled = 0;
  for (Queue& queue : queues_)
    if (!queue.ready.empty() && queue.ring->is_consumed(queue.turn_end)) handled += serve_queue(queue, executed);
  return handled;
}

int StreamServer::serve_queue(Queue& queue, const ExecutedPoint& executed) {
  int handled = 0;
  for (std::size_t bytes = 0; bytes < turn_bytes && !queue.ready.empty(); queue.ready.pop_front(), ++handled) {
    const Read& read = queue.ready.front();
    const StreamReader::Page& page = reader_.read(read.actor, read.request, executed, read.route);
    bytes += std::max(page.examined_bytes, min_read_bytes);
    if (must_wait(read, page.header)) {
      waiting_[host_.publishers().watch(address_hash(read.actor))].push_back(read);
      continue;
    }
    const bool is_sent = send(*queue.ring, read, page);
    queue.turn_end = queue.ring->claimed_position();
    if (!is_sent) break;
    --reads_;
  }
  queue.ring->publish();
  return handled;
}

bool StreamServer::must_wait(const Read& read, const StreamPage& page) const {
  const bool has_news =
      page.error != wire::WireError{} || page.kind != StreamItemKind::heartbeat || page.end != read.request.position;
  return !has_news && !read.request.is_first && read.expiry_ns == next_expiry_ns_;
}

/// Queues the reply to a stream read, with the events in `page`. Returns false if the ring is full.
bool StreamServer::send(ByteRing& ring, const Read& read, const StreamReader::Page& page) {
  constexpr std::size_t events_at = sizeof(ReplyFrame) + sizeof(StreamPage);
  StreamPage header = page.header;
  // An upgrade may have lowered message_bytes below the size of a stored event.
  if (events_at + page.events.size() > ring.max_frame_bytes()) header.error = wire::WireError::too_large;
  const std::size_t event_bytes = header.error == wire::WireError{} ? page.events.size() : 0;
  const std::span<std::byte> frame = ring.claim(events_at + event_bytes);
  if (frame.empty()) return false;
  const ReplyFrame reply{.route = read.route,
                         .request = read.id,
                         .length = static_cast<std::uint32_t>(sizeof header + event_bytes),
                         .outcome = Outcome::stream_page,
                         .detail = static_cast<std::uint32_t>(page.trap)};
  std::memcpy(frame.data(), &reply, sizeof reply);
  std::memcpy(frame.data() + sizeof reply, &header, sizeof header);
  std::copy_n(page.events.data(), event_bytes, frame.data() + events_at);
  return true;
}

}  // namespace lockstep
