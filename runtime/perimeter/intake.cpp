// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/intake.hpp"

#include <algorithm>
#include <bit>
#include <cstring>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

void copy(std::byte* to, std::span<const std::byte> from) {
  if (!from.empty()) std::memcpy(to, from.data(), from.size());
}

bool has_valid_key(const InboundMessage& message, const Handler& handler) {
  return message.string_key == nullptr ? handler.keys.contains(message.key)
                                       : handler.keys.contains(message.string_key->view());
}

/// Claims a frame. If the ring is full, publishes its earlier frames, so that the reader can make room.
[[gnu::always_inline]] inline std::span<std::byte> claim_or_publish(ByteRing& ring, std::size_t bytes) {
  const std::span<std::byte> frame = ring.claim(bytes);
  if (frame.empty()) ring.publish();
  return frame;
}

/// Writes the bytes that follow a record's header. Returns the aligned copy of `payload`.
std::span<const std::byte> write_body(std::byte* to, const RecordPrefix& prefix, std::span<const std::byte> key,
                                      std::span<const std::byte> payload) {
  const std::size_t offset = prefix.stored_bytes();
  if (offset != 0) std::memcpy(to, &prefix, sizeof prefix);
  copy(to + offset, key);
  copy(to + offset + key.size(), payload);
  return {to + offset + key.size(), payload.size()};
}

}  // namespace

Intake::Intake(const Application& application, Destinations destinations, std::size_t max_payload_bytes)
    : application_(application),
      destinations_(std::move(destinations)),
      max_payload_bytes_(max_payload_bytes),
      scratch_(destinations_.queries.empty() ? nullptr
                                             : std::make_unique<Unit[]>(max_payload_bytes / sizeof(Unit) + 1)) {
  LOCKSTEP_ASSERT((destinations_.sequencer == nullptr) != (destinations_.records == nullptr),
                  "exactly one of Destinations::sequencer and Destinations::records must be set");
  if (destinations_.sequencer != nullptr)
    LOCKSTEP_ASSERT(sizeof(RecordPrefix) + max_payload_bytes <= destinations_.sequencer->max_payload_bytes(),
                    "a message of max_payload_bytes must fit in a batch");
  else
    LOCKSTEP_ASSERT(
        sizeof(InboundFrame) + sizeof(RecordPrefix) + max_payload_bytes <= destinations_.records->max_frame_bytes(),
        "a message of max_payload_bytes must fit in the sequencer's input ring");
  for (const ByteRing* ring : destinations_.queries)
    LOCKSTEP_ASSERT(sizeof(QueryFrame) + max_payload_bytes <= ring->max_frame_bytes(),
                    "a message of max_payload_bytes must fit in each query ring");

  if (destinations_.leadership != nullptr && takes_queries())
    waiting_ = std::make_unique<ByteRing>(destinations_.queries.front()->capacity_bytes(),
                                          sizeof(QueryFrame) + max_payload_bytes);
}

Admission Intake::submit(const InboundMessage& message, std::int64_t arrival_ns) {
  if (message.string_key != nullptr) [[unlikely]]
    return submit_to(message.string_key->stored(), message, arrival_ns);
  return submit_to({}, message, arrival_ns);
}

/// Inlined, so that a request with an integer key runs no code for `key`.
[[gnu::always_inline]] inline Admission Intake::submit_to(std::span<const std::byte> key, const InboundMessage& message,
                                                          std::int64_t arrival_ns) {
  const Handler* const handler = application_.find(message.actor_type, message.message_type);
  const bool is_client_request = handler != nullptr && handler->is_accepted() && !handler->is_query();
  if (!is_client_request) return submit_to_renamed(message, arrival_ns);
  if (!has_valid_key(message, *handler)) return Admission::invalid_key;
  if (!admits(handler->access, message.principal, message.key)) return Admission::forbidden;

  if (destinations_.halted) return halted_admission();
  if (!may_sequence()) return Admission::not_leader;
  if (shortage_ != Admission::accepted) return shortage_;
  if (key.size() + message.payload.size() > max_payload_bytes_) return Admission::too_large;
  if (destinations_.bans->has_bans(arrival_ns)) [[unlikely]] {
    if (destinations_.bans->rejects({message.actor_type, message.message_type, message.principal}, arrival_ns))
      return Admission::banned;
  }

  const RecordPrefix prefix{message.principal, message.requester.is_key() ? message.route : RouteId::none};
  RecordHeader header;
  header.length = static_cast<std::uint32_t>(prefix.stored_bytes() + key.size() + message.payload.size());
  if (prefix.stored_bytes() != 0) header.flags = record_flag_prefix;
  header.key_units = static_cast<std::uint8_t>(key.size() / record_alignment);
  header.actor_type = message.actor_type;
  header.message_type = message.message_type;
  header.key = message.key;
  header.requester = message.requester.is_none() ? Requester::of_connection(message.route) : message.requester;
  header.request = message.request;
  header.ack_distance = message.ack_distance;
  header.timestamp_ns = arrival_ns;
  if (destinations_.records != nullptr) return submit_to_ring(header, prefix, key, message.payload, *handler);

  // The copy is verified, because it is aligned and the client cannot change it. Without a commit, the claim lapses.
  std::byte* const at = destinations_.sequencer->claim(header.length);
  if (at == nullptr) return Admission::no_capacity;
  const std::span<const std::byte> aligned = write_body(at, prefix, key, message.payload);
  if (!application_.verify(*handler, aligned)) return Admission::verification_failed;
  destinations_.sequencer->commit(header, arrival_ns);
  return Admission::accepted;
}

Admission Intake::submit_to_ring(const RecordHeader& header, const RecordPrefix& prefix, std::span<const std::byte> key,
                                 std::span<const std::byte> payload, const Handler& handler) {
  if (is_paused()) return Admission::no_capacity;
  const std::span<std::byte> frame = claim_or_publish(*destinations_.records, sizeof(InboundFrame) + header.length);
  if (frame.empty()) return Admission::no_capacity;

  const std::span<const std::byte> aligned = write_body(frame.data() + sizeof(InboundFrame), prefix, key, payload);
  const bool valid = application_.verify(handler, aligned);

  // A claimed frame cannot be withdrawn, so an invalid one tells the sequencer to skip it.
  const InboundFrame inbound{.kind = valid ? InboundFrame::Kind::record : InboundFrame::Kind::rejected,
                             .step_downs = step_downs_,
                             .record = header};
  copy(frame.data(), object_bytes(inbound));
  return valid ? Admission::accepted : Admission::verification_failed;
}

void Intake::flush() {
  if (waiting_ != nullptr) waiting_->publish();
  if (destinations_.records != nullptr) destinations_.records->publish();
  for (ByteRing* ring : destinations_.queries) ring->publish();
}

// A client may know a renamed actor type only by a later name than the one that gives the type its id.

[[gnu::noinline]] Admission Intake::submit_to_renamed(const InboundMessage& message, std::int64_t arrival_ns) {
  InboundMessage resolved = message;
  resolved.actor_type = application_.resolve_actor_type(message.actor_type);
  return resolved.actor_type == message.actor_type ? Admission::unknown_type : submit(resolved, arrival_ns);
}

[[gnu::noinline]] Admission Intake::query_renamed(const InboundMessage& message, std::int64_t arrival_ns, bool stale) {
  InboundMessage resolved = message;
  resolved.actor_type = application_.resolve_actor_type(message.actor_type);
  return resolved.actor_type == message.actor_type ? Admission::unknown_type : query(resolved, arrival_ns, stale);
}

Admission Intake::submit_session(RecordKind kind, std::uint64_t session, RouteId route,
                                 std::span<const std::byte> payload, std::int64_t arrival_ns, Principal principal) {
  return submit_control({.kind = kind, .requester = Requester::of_session(session)}, {principal, route}, {}, payload,
                        arrival_ns);
}

Admission Intake::look_up(const InboundMessage& message, std::int64_t arrival_ns) {
  Address target = message.target();
  target.type = application_.resolve_actor_type(target.type);
  return submit_control({.kind = RecordKind::lookup,
                         .message_type = message.message_type,
                         .requester = message.requester,
                         .request = message.request},
                        {message.principal, message.route}, target,
                        message.requester.is_key() ? message.payload : std::span<const std::byte>(), arrival_ns);
}

Admission Intake::submit_control(RecordHeader header, const RecordPrefix& prefix, const Address& actor,
                                 std::span<const std::byte> payload, std::int64_t arrival_ns) {
  if (destinations_.halted) return halted_admission();
  if (!may_sequence()) return Admission::not_leader;
  if (shortage_ == Admission::disk_full) return shortage_;

  const std::vector<std::byte> body = record_body(header, prefix, actor, payload);
  const bool has_outgrown_limit = !actor.string_key.empty() && body.size() > sizeof prefix + max_payload_bytes_;
  if (has_outgrown_limit) return Admission::too_large;
  header.timestamp_ns = arrival_ns;

  if (destinations_.sequencer != nullptr) {
    if (!destinations_.sequencer->make_room_for(header, prefix.principal)) return Admission::no_capacity;
    std::byte* const at = destinations_.sequencer->claim(body.size());
    if (at == nullptr) return Admission::no_capacity;
    copy(at, body);
    destinations_.sequencer->commit(header, arrival_ns);
    return Admission::accepted;
  }

  if (is_paused()) return Admission::no_capacity;
  const std::span<std::byte> frame = claim_or_publish(*destinations_.records, sizeof(InboundFrame) + body.size());
  if (frame.empty()) return Admission::no_capacity;
  copy(frame.data(), object_bytes(InboundFrame{.step_downs = step_downs_, .record = header}));
  copy(frame.data() + sizeof(InboundFrame), body);
  return Admission::accepted;
}

Admission Intake::query(const InboundMessage& message, std::int64_t arrival_ns, bool stale) {
  const Handler* const handler = application_.find(message.actor_type, message.message_type);
  const bool is_client_query = handler != nullptr && handler->is_accepted() && handler->is_query();
  if (!is_client_query) return query_renamed(message, arrival_ns, stale);
  if (!has_valid_key(message, *handler)) return Admission::invalid_key;
  if (!admits(handler->access, message.principal, message.key)) return Admission::forbidden;

  if (!takes_queries()) return Admission::not_leader;
  const auto key = message.string_key != nullptr ? message.string_key->stored() : std::span<const std::byte>();
  const bool waits = waiting_ != nullptr && !stale;
  if (destinations_.halted && !stale) return halted_admission();
  if (waits && !may_sequence()) return Admission::not_leader;
  if (key.size() + message.payload.size() > max_payload_bytes_) return Admission::too_large;
  if (!resumed_.empty()) return Admission::no_capacity;  // This query must not overtake those.

  auto* const aligned = reinterpret_cast<std::byte*>(scratch_.get());
  copy(aligned, message.payload);
  if (!application_.verify(*handler, {aligned, message.payload.size()})) return Admission::verification_failed;

  ByteRing& ring = waits ? *waiting_ : ring_to(message.actor_type, message.key);
  const std::span<std::byte> frame = claim_or_publish(ring, sizeof(QueryFrame) + key.size() + message.payload.size());
  if (frame.empty()) return Admission::no_capacity;

  QueryFrame header;
  header.route = message.route;
  header.principal = message.principal;
  header.arrival_ns = arrival_ns;
  header.request = message.request;
  header.key = message.key;
  header.actor_type = message.actor_type;
  header.message_type = message.message_type;
  if (waits) header.round = leadership_.reads.join();
  header.write(frame.data(), key, message.payload);
  return Admission::accepted;
}

int Intake::release_queries() {
  int released = resumed_.empty() ? 0 : forward_resumed();
  if (waiting_ == nullptr) return released;

  for (auto frame = waiting_->peek(); !frame.empty(); frame = waiting_->peek(), ++released) {
    QueryFrame header;
    std::memcpy(&header, frame.data(), sizeof header);
    if (header.round > leadership_.reads.passed()) break;

    ByteRing& ring = ring_to(header.actor_type, header.key);
    const std::span<std::byte> to = ring.claim(frame.size());
    if (to.empty()) break;  // The executor's ring is full; retry on a later poll.
    copy(to.data(), frame);
    waiting_->release();
  }
  waiting_->flush();
  return released;
}

int Intake::forward_resumed() {
  const auto claim = [this](const QueryFrame& query, std::size_t bytes) {
    return ring_to(query.actor_type, query.key).claim(bytes);
  };

  int forwarded = 0;
  while (!resumed_.empty()) {
    forwarded += resumed_.front().forward(claim);
    if (!resumed_.front().queue.empty()) break;
    resumed_.pop_front();
  }
  return forwarded;
}

bool Intake::read_stream(RouteId route, std::uint64_t id, const Address& actor, const StreamRead& read,
                         std::span<const std::byte> query) {
  const std::span<const std::byte> key = actor.string_key.stored();
  const std::span<std::byte> frame =
      ring_to(actor.type, actor.key).claim(sizeof(QueryFrame) + key.size() + sizeof read + query.size());
  if (frame.empty()) return false;

  const QueryFrame header{.route = route,
                          .request = id,
                          .key = actor.key,
                          .actor_type = actor.type,
                          .message_type = stream_read_type,
                          .length = static_cast<std::uint32_t>(key.size() + sizeof read + query.size()),
                          .key_bytes = key.size()};

  std::byte* to = frame.data();
  to = std::ranges::copy(object_bytes(header), to).out;
  to = std::ranges::copy(key, to).out;
  to = std::ranges::copy(std::as_bytes(std::span(&read, 1)), to).out;
  std::ranges::copy(query, to);
  return true;
}

bool Intake::follow_leadership() {
  // Pairs with the release in Leadership::step_down().
  const std::uint64_t step_downs = leadership_.step_downs.load(std::memory_order_acquire);
  if (step_downs == step_downs_) return false;

  step_downs_ = step_downs;
  while (waiting_ != nullptr && !waiting_->peek().empty()) waiting_->release();
  return true;
}

void Intake::follow_pause() {
  if (destinations_.pause_number == nullptr) return;
  const std::uint64_t number = destinations_.pause_number->load(std::memory_order_relaxed);
  if (number == pause_number_) return;

  // The confirmation follows this thread's last record through the ring.
  const bool must_confirm = destinations_.records != nullptr && number % 2 != 0;
  if (must_confirm) {
    const std::span<std::byte> frame = destinations_.records->claim(sizeof(InboundFrame));
    if (frame.empty()) return;
    copy(frame.data(), object_bytes(InboundFrame{.kind = InboundFrame::Kind::paused, .pause_number = number}));
  }
  pause_number_ = number;
}

bool Intake::follow_shortage() {
  const Admission shortage = read_shortage();
  if (shortage == Admission::not_leader) close();
  if (shortage == shortage_) return false;

  shortage_ = shortage;
  return shortage == Admission::disk_full;
}

Admission Intake::read_shortage() const {
  const Outage now = outage();
  if (now.is_closed) return Admission::not_leader;
  if (now.is_disk_full) return Admission::disk_full;

  const bool is_memory_full =
      destinations_.memory_full != nullptr && destinations_.memory_full->load(std::memory_order_relaxed);
  return is_memory_full ? Admission::memory_full : Admission::accepted;
}

/// A standalone node steps down like a member, so that its waiting clients learn the reason and retry.
[[gnu::noinline]] void Intake::close() {
  const bool was_closed = shortage_ == Admission::not_leader;
  if (!was_closed && destinations_.leadership == nullptr) constant_leadership_.step_down();
  if (outage().rejects_queries) takes_queries_ = false;
}

/// The members halt for a moment while they agree on a skip. A client must retry through that as through an election.
[[gnu::noinline]] Admission Intake::halted_admission() const {
  const bool is_lasting = destinations_.leadership == nullptr || (leader() == 0 && outage().is_lasting);
  return is_lasting ? Admission::halted : Admission::not_leader;
}

std::string_view Intake::not_leader_text() const {
  const bool knows_other_leader = leader() != 0 && leader() != destinations_.member;
  return knows_other_leader ? "this node is not the leader" : outage_text();
}

std::uint64_t Intake::node_version() const {
  // The version fits in one word, so that a thread can keep it in an atomic. Only a change of it has a meaning.
  struct NodeVersion {
    std::uint32_t leader;
    std::uint16_t pauses_and_step_downs;
    std::uint8_t shortage;
    bool rejects_reads;  // Those of subscriptions or, once the node is closed, those of queries.
  };

  const std::atomic<std::uint64_t>* const pause_number = destinations_.pause_number;
  const std::uint64_t pauses = pause_number != nullptr ? pause_number->load(std::memory_order_relaxed) : 0;
  const std::uint64_t step_downs = leadership_.step_downs.load(std::memory_order_relaxed);
  const Admission shortage = read_shortage();
  return std::bit_cast<std::uint64_t>(
      NodeVersion{.leader = static_cast<std::uint32_t>(leader()),
                  .pauses_and_step_downs = static_cast<std::uint16_t>(pauses + step_downs),
                  .shortage = static_cast<std::uint8_t>(shortage),
                  .rejects_reads = shortage == Admission::not_leader ? outage().rejects_queries : is_behind()});
}

bool Intake::is_blocked() const {
  const bool has_queries = (waiting_ != nullptr && waiting_->has_frames()) || !resumed_.empty();
  if (has_queries) return true;

  const std::atomic<std::uint64_t>* const requested = destinations_.pause_number;
  return requested != nullptr && requested->load(std::memory_order_relaxed) != pause_number_;
}

}  // namespace lockstep
