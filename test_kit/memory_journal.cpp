// SPDX-License-Identifier: Apache-2.0
#include "test_kit/memory_journal.hpp"

#include <algorithm>
#include <cstring>
#include "runtime/core/checkpoint.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {

MemoryJournal::AlignedBytes::AlignedBytes(std::span<const std::byte> from)
    : words(std::make_unique<std::uint64_t[]>((from.size() + 7) / 8)), size(from.size()) {
  if (!from.empty()) std::memcpy(words.get(), from.data(), from.size());
}

std::span<const std::byte> MemoryJournal::AlignedBytes::bytes() const {
  return {reinterpret_cast<const std::byte*>(words.get()), size};
}

MemoryJournal::MemoryJournal(const Genesis& genesis, std::uint64_t schema_id, std::int64_t time_ns)
    : genesis_(genesis), schema_id_(schema_id), time_ns_(time_ns) {
  append({.kind = RecordKind::genesis}, encode(genesis), time_ns);
  seal(time_ns);
}

MemoryJournal::MemoryJournal(const Genesis& genesis, std::uint64_t schema_id, const JournalPosition& start)
    : genesis_(genesis), schema_id_(schema_id), end_(start), seq_(start.seq), time_ns_(start.time_ns) {}

void MemoryJournal::add(const Message& message, std::span<const std::byte> payload, std::int64_t time_ns) {
  append({.message_type = message.message_type,
          .requester = message.requester,
          .request = message.request,
          .ack_distance = message.ack_distance,
          .user_reply_kib = message.user_reply_kib},
         message.prefix, message.target, payload, time_ns);
}

std::uint64_t MemoryJournal::add_session_open(std::uint64_t secret, RouteId route, std::int64_t time_ns,
                                              std::uint64_t resume, Principal principal) {
  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(control::CreateSessionOpen(fbb, secret));
  append({.kind = RecordKind::session_open, .requester = Requester::of_session(resume)}, {principal, route}, {},
         std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())), time_ns);
  return resume != 0 ? resume : seq_;
}

void MemoryJournal::add_session_close(std::uint64_t session, RouteId route, std::int64_t time_ns) {
  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(control::CreateSessionClose(
      fbb, route != RouteId::none ? control::CloseReason::goodbye : control::CloseReason::expired, time_ns));
  append({.kind = RecordKind::session_close, .requester = Requester::of_session(session)}, {.route = route}, {},
         std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())), time_ns);
}

void MemoryJournal::add_resolve(const Address& actor, std::uint64_t call, control::Resolution resolution,
                                std::int64_t time_ns) {
  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(control::CreateResolve(fbb, call, resolution));
  append({.kind = RecordKind::resolve}, {}, actor, std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())),
         time_ns);
}

BatchView MemoryJournal::seal_saving_checkpoint() {
  append({.kind = RecordKind::checkpoint}, saving_checkpoint(), time_ns_);
  return seal(time_ns_);
}

void MemoryJournal::append(RecordHeader header, const RecordPrefix& prefix, const Address& actor,
                           std::span<const std::byte> payload, std::int64_t time_ns) {
  const std::vector<std::byte> body = record_body(header, prefix, actor, payload);
  append(header, body, time_ns);
}

void MemoryJournal::append(RecordHeader header, std::span<const std::byte> payload, std::int64_t time_ns) {
  time_ns_ = std::max(time_ns_, time_ns);
  if (open_records_++ == 0) first_time_ns_ = time_ns_;
  header.length = static_cast<std::uint32_t>(payload.size());
  header.seq = ++seq_;
  header.timestamp_ns = time_ns_;
  const std::size_t at = open_.size();
  open_.resize(at + record_bytes(payload.size()));
  std::memcpy(open_.data() + at, &header, sizeof header);
  if (!payload.empty()) std::memcpy(open_.data() + at + sizeof header, payload.data(), payload.size());
}

void MemoryJournal::add_dismiss(const InvocationId& seen, std::int64_t time_ns) {
  append({.kind = RecordKind::dismiss}, object_bytes(seen), time_ns);
}

BatchView MemoryJournal::seal(std::int64_t time_ns) {
  if (open_records_ == 0) first_time_ns_ = time_ns_ = std::max(time_ns_, time_ns);
  const BatchHeader header = seal_batch(end_, {.payload = open_,
                                               .record_count = open_records_,
                                               .first_time_ns = first_time_ns_,
                                               .last_time_ns = time_ns_,
                                               .schema_id = schema_id_});
  const BatchView sealed = copy({&header, open_});
  open_.clear();
  open_records_ = 0;
  return sealed;
}

BatchView MemoryJournal::copy(const BatchView& next) {
  batches_.push_back(std::make_unique<Sealed>(*next.header, AlignedBytes(next.payload)));
  end_ = position_after(*next.header);
  seq_ = end_.seq;
  time_ns_ = end_.time_ns;
  return batch(batches_.size() - 1);
}

BatchView MemoryJournal::batch(std::size_t i) const {
  return {&batches_[i]->header, batches_[i]->payload.bytes()};
}

}  // namespace lockstep
