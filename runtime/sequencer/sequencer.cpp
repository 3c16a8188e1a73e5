// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/sequencer.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "control_generated.h"
#include "journal/format/block.hpp"
#include "journal/format/format.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/checkpoint.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

/// The byte that pads a batch's payload to a whole number of disk blocks. The journal reader verifies the padding.
constexpr int block_padding_byte = 0xA5;
/// The wall clock has jumped if it advances this much further than the monotonic clock between two polls.
constexpr std::int64_t clock_jump_ns = 1'000'000'000;

/// Maximum frames read from one ring before moving to the next.
constexpr int frames_per_round = 64;
constexpr int frames_per_poll = 8192;

}  // namespace

Sequencer::Sequencer(BatchPool& pool, const JournalPosition& end, const Options& options)
    : pool_(pool),
      options_(options),
      end_(end),
      index_(end.index),
      seq_(end.seq),
      time_ns_(end.time_ns),
      chain_(end.chain),
      sessions_(options.session_expiry_ns, options.hash_secret),
      is_hashed_(options.starts_at_checkpoint || end.index == 0) {
  LOCKSTEP_ASSERT(pool.sealed() == end.index, "the pool's last batch must be the journal's last batch");
  LOCKSTEP_ASSERT(options.seal_depth != 0, "seal_depth must be positive");
}

std::byte* Sequencer::claim(std::size_t payload_bytes) {
  LOCKSTEP_ASSERT(payload_bytes <= max_payload_bytes(), "record must fit a batch");
  const auto bytes = static_cast<std::uint32_t>(record_bytes(payload_bytes));
  if (base_ != nullptr && used_bytes_ + bytes > pool_.max_batch_bytes()) seal();
  if (base_ == nullptr && (!sequencing_ || (has_blocked_ring_ && first_source() != inbound_.size()) || !open_batch()))
    return nullptr;
  claimed_bytes_ = static_cast<std::uint32_t>(payload_bytes);
  std::memset(base_ + used_bytes_ + bytes - record_alignment, 0, record_alignment);  // Zero the padding.
  return base_ + used_bytes_ + sizeof(RecordHeader);
}

void Sequencer::commit(const RecordHeader& header, std::int64_t arrival_ns) {
  LOCKSTEP_ASSERT(claimed_bytes_ == header.length, "commit() requires a claim() of the same length");
  time_ns_ = std::max({time_ns_, read_ns_, arrival_ns});
  auto* const record = reinterpret_cast<RecordHeader*>(base_ + used_bytes_);
  *record = header;
  record->seq = ++seq_;
  record->timestamp_ns = time_ns_;
  if (record_count_++ == 0) first_time_ns_ = time_ns_;
  used_bytes_ += static_cast<std::uint32_t>(record_bytes(header.length));
  claimed_bytes_ = nothing_claimed;
  note_session(*record);
}

bool Sequencer::add_read(ReadFrame& read, std::span<const std::byte> message) {
  if (is_frozen_ || !sequencing_) return false;
  read.batch = read.follows_write ? index_ + (record_count_ != 0 ? 1 : 0) : pool_.committed().read();
  read.seq = seq_;
  read.time_ns = read_ns_ = std::max(read_ns_, read.time_ns);
  return reads_->push(read, message);
}

bool Sequencer::take_read(ByteRing& ring, std::span<const std::byte> frame) {
  ReadFrame read = frame_at<ReadFrame>(frame);
  if (!add_read(read, frame.subspan(sizeof read))) return false;
  ring.release();
  return true;
}

/// Cancels the queued reads without replying. Call only after losing leadership, which closes their connections.
void Sequencer::cancel_reads() {
  if (std::exchange(read_ns_, INT64_MIN) != INT64_MIN) reads_->cancel_all();
}

void Sequencer::note_session(const RecordHeader& record) {
  switch (record.kind) {
    case RecordKind::message:
      if (is_keyed(record.session)) break;
      if (is_durable(record.session)) sessions_.touch(record.session, record.timestamp_ns);
      if (record.flags != 0) sessions_.set_principal(record.session, record_prefix(record).principal);
      break;
    case RecordKind::session_open:
      if (record.session != 0 && !sessions_.contains(record.session)) break;  // Cannot resume an unknown session.
      sessions_.touch(record.session != 0 ? record.session : record.seq, record.timestamp_ns);
      if (record.session == 0) sessions_.set_principal(record.seq, record_prefix(record).principal);
      break;
    case RecordKind::session_close:
      note_close(record.session);
      break;
    case RecordKind::genesis:
    case RecordKind::skip:
    case RecordKind::barrier:
    case RecordKind::membership:
    case RecordKind::freeze:
    case RecordKind::activate:
    case RecordKind::abandon:
    case RecordKind::checkpoint:
      break;
  }
}

/// Stops tracking a closed session. Remembers it until the close commits, so that a log truncation can restore it.
void Sequencer::note_close(std::uint64_t session) {
  const std::uint64_t committed = pool_.committed().read();
  if (!closed_.empty() && closed_.front().batch <= committed)
    std::erase_if(closed_, [&](const Closed& each) { return each.batch <= committed; });
  if (const auto last_activity_ns = sessions_.remove(session))
    closed_.push_back({session, *last_activity_ns, index_ + 1});
}

void Sequencer::append_genesis(std::span<const std::byte> payload, std::int64_t now_ns) {
  LOCKSTEP_ASSERT(seq_ == 0 && index_ == 0, "genesis must be the first record of the journal");
  append_control(RecordKind::genesis, payload, now_ns);
}

/// Appends a record generated by the node itself. The batch pool must have room for it.
void Sequencer::append_control(RecordKind kind, std::span<const std::byte> payload, std::int64_t now_ns) {
  std::byte* const at = claim(payload.size());
  LOCKSTEP_ASSERT(at != nullptr, "the batch pool must have a free buffer for a control record");
  if (!payload.empty()) std::memcpy(at, payload.data(), payload.size());
  RecordHeader header;
  header.kind = kind;
  header.length = static_cast<std::uint32_t>(payload.size());
  commit(header, now_ns);
}

void Sequencer::set_sequencing(bool sequencing) {
  if (sequencing_ && !sequencing) rewind_to(end_);
  sequencing_ = sequencing;
  has_blocked_ring_ = false;
  clock_lead_ns_ = unknown_lead_ns;
}

void Sequencer::seal_open() {
  if (record_count_ != 0) seal();
}

bool Sequencer::seal_control(RecordKind kind, std::span<const std::byte> payload) {
  LOCKSTEP_ASSERT(index_ == 0 || (!sequencing_ && base_ == nullptr),
                  "a cluster control record must not be appended while client records are being sequenced");
  if (base_ == nullptr && !open_batch()) return false;
  append_control(kind, payload, time_ns_);
  seal();
  return true;
}

bool Sequencer::seal_skip(const InvocationId& id) {
  seal_open();
  if (base_ == nullptr && !open_batch()) return false;
  append_control(RecordKind::skip, object_bytes(id), time_ns_);
  seal();
  return true;
}

bool Sequencer::seal_checkpoint() {
  if (!sequencing_ || is_frozen_) return false;
  seal_open();
  if (base_ == nullptr && !open_batch()) return false;
  append_control(RecordKind::checkpoint, {}, time_ns_);
  seal();
  return true;
}

bool Sequencer::freeze() {
  pause_number_.fetch_or(1, std::memory_order_relaxed);
  if (paused_rings_ != inbound_.size()) return false;
  seal_open();
  base_ = nullptr;
  is_frozen_ = true;
  return true;
}

void Sequencer::unfreeze() {
  pause_number_.store((pause_number_.load(std::memory_order_relaxed) | 1U) + 1, std::memory_order_relaxed);
  paused_rings_ = 0;
  // Make watch_clock() restart the session timeouts, because clients could not submit requests during the pause.
  if (std::exchange(is_frozen_, false)) clock_lead_ns_ = unknown_lead_ns;
}

bool Sequencer::seal_upgrade(RecordKind kind, std::span<const std::byte> payload) {
  LOCKSTEP_ASSERT(is_frozen_ && sequencing_,
                  "only a leader that has paused requests with freeze() may append an upgrade record");
  is_frozen_ = false;
  const bool is_open = open_batch();
  is_frozen_ = true;
  if (!is_open) return false;
  append_control(kind, payload, time_ns_);
  seal();
  note_activation();
  return true;
}

void Sequencer::note_activation() {
  if (!activation_) activation_ = activation_in(pool_.view(index_)).value_or(std::nullopt);
}

bool Sequencer::has_reached_activation() const {
  return activation_ && activation_->position.index <=
                            std::min({pool_.committed().read(), pool_.written().read(), pool_.executed_by_all() + 1});
}

void Sequencer::follow(const BatchView& next) {
  cancel_reads();
  const BatchHeader& batch = *next.header;
  LOCKSTEP_ASSERT(!sequencing_ && batch.index == index_ + 1 && batch.prev_chain == chain_,
                  "a batch from the leader must directly follow the local log, and local sequencing must be disabled");
  std::ranges::copy(next.payload, pool_.payload(batch.index));
  pad_for_journal({pool_.payload(batch.index), pool_.max_batch_bytes()}, next.payload.size());
  pool_.header(batch.index) = batch;
  const std::span<std::uint32_t> sector_hashes = pool_.sector_hashes(batch.index, next.payload.size());
  const bool is_intact =
      !next.sector_hashes.empty() || hash_payload(next.payload, sector_hashes) == batch.payload_digest;
  LOCKSTEP_ASSERT(is_intact, "a queued batch has changed in memory; check this host's memory");
  std::ranges::copy(next.sector_hashes, sector_hashes.begin());
  RecordCursor records(next.payload);
  while (const auto record = records.next()) note_session(*record->header);
  publish(next);
  end_ = position_after(batch);
  index_ = end_.index;
  seq_ = end_.seq;
  time_ns_ = end_.time_ns;
  chain_ = end_.chain;
  if (batch.schema_id == 0) note_activation();
}

void Sequencer::rewind_to(const JournalPosition& end) {
  if (end.seq != seq_ || end.index != index_) cancel_reads();
  base_ = nullptr;
  record_count_ = 0;
  claimed_bytes_ = nothing_claimed;
  index_ = end.index;
  seq_ = end.seq;
  time_ns_ = end.time_ns;
  chain_ = end.chain;
  end_ = end;
  if (activation_ && activation_->position.index > end.index) activation_.reset();
  // If a snapshot was scheduled after one of the truncated batches, request the snapshot again.
  for (std::uint64_t gone = end.index + 1; gone <= pool_.sealed(); ++gone)
    if (std::exchange(pool_.snapshot_wanted(gone), false))
      options_.snapshots->wanted.store(true, std::memory_order_relaxed);
  std::erase_if(closed_, [&](const Closed& each) {
    if (each.batch > end.index) sessions_.touch(each.session, each.last_activity_ns);
    return each.batch > end.index;
  });
  if (pool_.sealed() == end.index) return;
  is_hashed_.store(false, std::memory_order_relaxed);
  pool_.truncate(end.index);
}

bool Sequencer::open_batch() {
  if (is_frozen_ && sequencing_) return false;
  if (!pool_.can_open(index_ + 1 + (sequencing_ ? options_.spare_slabs : 0))) return false;
  base_ = pool_.payload(index_ + 1);
  used_bytes_ = 0;
  record_count_ = 0;
  return true;
}

void Sequencer::seal() {
  const std::uint32_t padding = -used_bytes_ & 4095U;
  std::memset(base_ + used_bytes_, block_padding_byte, padding);
  const JournalPosition before{index_, seq_ - record_count_, time_ns_, chain_};
  const BatchHeader header = seal_batch(before, {.payload = {base_, used_bytes_},
                                                 .record_count = record_count_,
                                                 .first_time_ns = record_count_ == 0 ? time_ns_ : first_time_ns_,
                                                 .last_time_ns = time_ns_,
                                                 .schema_id = options_.schema_id,
                                                 .sector_hashes = pool_.sector_hashes(index_ + 1, used_bytes_)});
  pool_.header(++index_) = header;
  chain_ = header.chain;
  publish(pool_.view(index_));
  end_ = {index_, seq_, time_ns_, chain_};
  base_ = nullptr;
  record_count_ = 0;
  pool_.prefetch(index_ + 1);
}

/// Makes a complete batch visible to the pool's readers.
void Sequencer::publish(const BatchView& view) {
  const BatchHeader& batch = *view.header;
  const bool is_hashed = is_checkpoint(view, options_.checkpoint_interval);
  const bool wanted = options_.snapshots != nullptr && takes_snapshot(batch, is_hashed);
  // The flag rarely changes. Skipping the store avoids invalidating the executors' cache line.
  if (bool& flag = pool_.snapshot_wanted(batch.index); flag != wanted) flag = wanted;
  pool_.publish_sealed(batch.index);
  // Batch 1 holds the genesis record, and runs no actor code either.
  if (is_hashed || (!is_quiet(view) && batch.index != 1)) is_hashed_.store(is_hashed, std::memory_order_release);
  if (is_hashed) idle_seq_ = 0;
}

/// Returns true if a requested snapshot should be taken after this batch. The sequencer decides, so that all executors
/// snapshot the same point in the log.
bool Sequencer::takes_snapshot(const BatchHeader& batch, bool is_hashed) {
  SnapshotControl& control = *options_.snapshots;
  const std::uint64_t sealed = control.sealed_bytes.load(std::memory_order_relaxed);
  control.sealed_bytes.store(sealed + block_total_bytes(batch.payload_bytes), std::memory_order_relaxed);
  if (!is_hashed) return false;
  if (control.checkpoint_wanted.load(std::memory_order_relaxed))
    control.checkpoint_wanted.store(false, std::memory_order_relaxed);
  // Pairs with the release store in SnapshotAgent::begin().
  if (!control.wanted.load(std::memory_order_acquire)) return false;
  control.wanted.store(false, std::memory_order_relaxed);
  return true;
}

int Sequencer::do_work(const Now& now) {
  deadline_ns_ = INT64_MAX;
  if (!sequencing_ || is_frozen_) return 0;
  watch_clock(now);
  int done = merge_inbound() + expire_sessions(now);
  const bool had_records = record_count_ != 0;
  if (had_records && index_ - pool_.committed().read() < options_.seal_depth) {
    seal();
    // Expire sessions again, because the batch just finished may have had no space for their close records.
    done += 1 + expire_sessions(now);
  }
  if (record_count_ != 0) return done;
  done += append_due_checkpoint(now);
  return had_records ? done : done + stamp_tick(now);
}

/// Restarts all session timeouts after startup, an election, a suspend or a forward clock jump. Such gaps do not mean
/// that clients were idle.
void Sequencer::watch_clock(const Now& now) {
  const std::int64_t lead_ns = now.real_ns - now.steady_ns;
  if (lead_ns > clock_lead_ns_ + clock_jump_ns) sessions_.start(now.real_ns);
  clock_lead_ns_ = lead_ns;
}

/// Chooses the client I/O thread whose requests go into the next batch first. The choice rotates, so that one thread
/// cannot starve the others when batch buffers are scarce. The result is an index into inbound_, or inbound_.size() for
/// the sequencer's own thread.
std::size_t Sequencer::first_source() const {
  return index_ % (inbound_.size() + 1);
}

int Sequencer::merge_inbound() {
  if (inbound_.empty()) return 0;
  has_blocked_ring_ = false;
  int total = 0;
  const std::uint64_t sealed = index_;
  // Stop at a full batch, or after a bounded number of frames, so that the journal and replication code on this thread
  // get to run.
  for (int round = -1; round != 0 && index_ == sealed && total < frames_per_poll;) {
    round = 0;
    for (std::size_t first = first_source(), next = first; next != first + inbound_.size(); ++next) {
      ByteRing& ring = *inbound_[next % inbound_.size()];
      for (int i = 0; i != frames_per_round && take_frame(ring); ++i) ++round;
    }
    total += round;
  }
  for (ByteRing* ring : inbound_) ring->flush();
  has_blocked_ring_ =
      base_ == nullptr && std::ranges::any_of(inbound_, [](ByteRing* ring) { return !ring->peek().empty(); });
  return total;
}

bool Sequencer::take_frame(ByteRing& ring) {
  const std::span<const std::byte> frame = ring.peek();
  if (frame.empty()) return false;
  RecordHeader header;
  std::memcpy(&header, frame.data(), sizeof header);
  if (header.kind == void_record || header.seq != step_downs_) {
    if (header.kind == void_record && header.seq != 0 && header.seq == pause_number_.load(std::memory_order_relaxed))
      ++paused_rings_;
    ring.release();
    return true;
  }
  if (header.kind == read_record) return take_read(ring, frame.subspan(sizeof header));
  if (!make_room_for(header)) return false;
  std::byte* const payload = claim(header.length);
  if (payload == nullptr) return false;
  std::memcpy(payload, frame.data() + sizeof header, header.length);
  commit(header, header.timestamp_ns);
  ring.release();
  return true;
}

std::int64_t Sequencer::earliest_due_ns() const {
  std::int64_t earliest = NextDue::nothing_due;
  // Pairs with the executor's release store. The caller saw that all batches have executed, so the value is current.
  for (const NextDue* due : due_) earliest = std::min(earliest, due->time_ns.load(std::memory_order_acquire));
  return earliest;
}

/// Closes expired sessions, but only a limited number per batch. Each close costs work in every shard, and after a
/// leader change all abandoned sessions expire at the same time.
int Sequencer::expire_sessions(const Now& now) {
  constexpr std::uint32_t max_batch_records = 128;
  int closed = 0;
  while (const auto idle = sessions_.find_expired(now.real_ns)) {
    if (record_count_ >= max_batch_records) return closed;
    if (!close_session(*idle, now.real_ns)) return closed;  // Retry when the batch pool has a free buffer.
    ++closed;
  }
  schedule_wakeup(sessions_.next_expiry_ns(), now);
  return closed;
}

bool Sequencer::make_room_for(const RecordHeader& next) {
  if (next.kind != RecordKind::session_open || next.session != 0) return true;
  while (sessions_.size() >= options_.session_limit) {
    // Closing a session takes a record. If the batch pool has no room for one, do not search for sessions to evict.
    if (claim(0) == nullptr) return false;
    for (const SessionDirectory::Expired& victim : sessions_.choose_victims())
      if (!close_session(victim, next.timestamp_ns)) return false;
  }
  return true;
}

/// Appends the record that closes an idle session. Returns false if the batch pool is full.
bool Sequencer::close_session(const SessionDirectory::Expired& idle, std::int64_t now_ns) {
  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(control::CreateSessionClose(fbb, control::CloseReason::expired, idle.last_activity_ns));
  const auto payload = std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize()));
  std::byte* const at = claim(payload.size());
  if (at == nullptr) return false;
  std::memcpy(at, payload.data(), payload.size());
  RecordHeader header;
  header.kind = RecordKind::session_close;
  header.length = static_cast<std::uint32_t>(payload.size());
  header.session = idle.session;
  commit(header, now_ns);
  return true;
}

void Sequencer::schedule_wakeup(std::int64_t real_ns, const Now& now) {
  if (real_ns == INT64_MAX) return;
  deadline_ns_ = std::min(deadline_ns_, now.steady_ns + (real_ns - now.real_ns));
}

int Sequencer::stamp_tick(const Now& now) {
  // This function emits an empty batch to fire due timers or deliver leftover actor messages. Wait until every batch
  // has executed, because a pending batch may already do that work.
  if (due_.empty() || pool_.executed_by_all() != index_) return 0;
  const std::int64_t due_ns = earliest_due_ns();
  if (due_ns == NextDue::nothing_due) return 0;
  const bool blocks_read = due_ns <= read_ns_ && time_ns_ < read_ns_;
  if (due_ns != NextDue::messages_deferred && !blocks_read && is_stopping()) return 0;
  const std::int64_t stamp_ns = std::max({time_ns_, read_ns_, now.real_ns});
  if (due_ns > stamp_ns) {
    schedule_wakeup(due_ns, now);
    return 0;
  }
  if (base_ == nullptr && !open_batch()) return 0;
  time_ns_ = stamp_ns;
  seal();
  return 1;
}

/// Appends a checkpoint record if a snapshot waits for one, or if the node is idle or stopping and has unhashed state.
int Sequencer::append_due_checkpoint(const Now& now) {
  if (options_.snapshots != nullptr && options_.snapshots->awaits_checkpoint()) return seal_checkpoint() ? 1 : 0;
  if (is_hashed() || options_.idle_checkpoint_ns == 0) return 0;
  if (is_stopping()) return pool_.executed_by_all() == index_ && seal_checkpoint() ? 1 : 0;
  // Only a record postpones the checkpoint, so that a frequent timer cannot prevent it.
  if (std::exchange(idle_seq_, seq_) != seq_) checkpoint_due_ns_ = now.steady_ns + options_.idle_checkpoint_ns;
  if (now.steady_ns >= checkpoint_due_ns_) return seal_checkpoint() ? 1 : 0;
  deadline_ns_ = std::min(deadline_ns_, checkpoint_due_ns_);
  return 0;
}

}  // namespace lockstep
