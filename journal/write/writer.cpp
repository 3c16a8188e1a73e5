// SPDX-License-Identifier: Apache-2.0
#include "journal/write/writer.hpp"

#include <fmt/format.h>

#include <cstring>
#include <system_error>
#include <thread>
#include <utility>

#include "journal/format/directory.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

// Tokens that identify disk operations when they complete. A write's token is its index in slots_.
constexpr std::uint64_t sync_token = max_inflight_limit;
constexpr std::uint64_t preallocation_token = max_inflight_limit + 1;
constexpr std::uint64_t maintenance_token = max_inflight_limit + 2;
constexpr std::uint64_t packing_token = max_inflight_limit + 3;
constexpr std::uint64_t task_token = max_inflight_limit + 4;

std::string reason_of(std::int64_t result, std::uint32_t expected) {
  if (result >= 0) return fmt::format("only {} of {} bytes were written", result, expected);
  const int error = static_cast<int>(-result);
  return fmt::format("{} (errno {})", std::generic_category().message(error), error);
}

}  // namespace

std::uint64_t schema_id_of(std::span<const std::byte> schema) {
  return schema.empty() ? 0 : xxh3_64(schema);
}

JournalWriter::JournalWriter(Disk& disk, Recovered&& recovered, const JournalOptions& options,
                             std::span<const std::byte> schema)
    : disk_(&disk),
      lock_(std::move(recovered.lock)),
      maintenance_(std::move(recovered.hard_state), recovered.directory, std::move(recovered.segments)),
      witness_(std::move(recovered.witness)),
      directory_(recovered.directory),
      scanned_from_index_(recovered.scanned_from_index),
      options_(options),
      preallocator_(disk, maintenance_, options_, recovered),
      schema_(schema.size()),
      schema_bytes_(schema.size()),
      schema_id_(schema_id_of(schema)),
      position_(recovered.position),
      written_index_(recovered.position.index),
      durable_index_(recovered.position.index),
      durable_chain_(recovered.position.chain) {
  if (!schema.empty()) std::memcpy(schema_.data(), schema.data(), schema.size());
  pad_for_journal(schema_.span(), schema_bytes_);
  for (const SegmentUsage& segment : recovered.unpacked) pack_later(segment);
}

void JournalWriter::pack_later(const SegmentUsage& segment) {
  if (!options_.pack) return;

  std::atomic<std::uint64_t>& last_packed = maintenance_.marks().last_packed;
  last_packed.store(std::max(last_packed.load(std::memory_order_relaxed), segment.segment_id),
                    std::memory_order_release);
  packing_.add(segment);
}

Result<std::unique_ptr<JournalWriter>> JournalWriter::open(Disk& disk, Recovered&& recovered,
                                                           const JournalOptions& options,
                                                           std::span<const std::byte> schema) {
  if (!recovered.gaps.empty())
    return fail(ErrorCode::corrupt, fmt::format("{} has a gap starting at batch {}; repair the journal first",
                                                recovered.directory, recovered.gaps.front().before.index + 1));
  std::unique_ptr<JournalWriter> writer(new JournalWriter(disk, std::move(recovered), options, schema));
  LOCKSTEP_TRY(writer->check_options());
  LOCKSTEP_ASSERT(options.durability == Durability::fsync || (writer->hard_state().flags & hard_state_has_groups) != 0,
                  "recovery must have been given the writer's durability");
  writer->slots_.resize(options.max_inflight);
  const std::size_t header_bytes = block_header_bytes(std::max<std::size_t>(options.max_batch_bytes, schema.size()));
  const std::uint32_t max_group_bytes = options.durability == Durability::fsync ? 0 : options.max_batch_bytes;
  writer->group_ = GroupBuilder(max_group_bytes);
  for (Slot& slot : writer->slots_) {
    slot.block = AlignedBuffer(header_bytes);
    slot.group = GroupBuilder(max_group_bytes);
  }
  return writer;
}

JournalWriter::~JournalWriter() {
  preallocator_.pacer().set_mode(Pacer::Mode::cancelled);
  packing_.pacer().set_mode(Pacer::Mode::cancelled);
  // Wait for in-flight disk operations, because they still use this object's memory.
  while (outstanding_ > 0)
    if (reap(idle_since_ns_) == 0) std::this_thread::yield();
  if (segment_.file != FileId::none) disk_->close(segment_.file);
}

Result<void> JournalWriter::check_options() const {
  const JournalOptions& o = options_;
  const bool is_in_range = o.segment_bytes >= min_segment_bytes && o.segment_bytes <= max_segment_bytes;
  if (!is_in_range || o.segment_bytes % disk_block_bytes != 0)
    return fail(ErrorCode::usage, fmt::format("segment_bytes = {} is not a multiple of {} within [{}, {}]",
                                              o.segment_bytes, disk_block_bytes, min_segment_bytes, max_segment_bytes));
  if (o.max_inflight == 0 || o.max_inflight > max_inflight_limit)
    return fail(ErrorCode::usage,
                fmt::format("max_inflight = {} is not within [1, {}]", o.max_inflight, max_inflight_limit));
  if (o.max_batch_bytes > batch_bytes_limit || o.preallocated_segments == 0)
    return fail(ErrorCode::usage,
                fmt::format("max_batch_bytes = {} exceeds {}, or the number of preallocated segments is 0",
                            o.max_batch_bytes, batch_bytes_limit));
  if (schema_bytes_ > o.max_batch_bytes)
    return fail(ErrorCode::usage,
                fmt::format("the schema's {} bytes exceed max_batch_bytes = {}", schema_bytes_, o.max_batch_bytes));
  const std::uint64_t min_bytes =
      sizeof(SegmentHeader) + schema_block_bytes() + block_total_bytes(o.max_batch_bytes) + seal_block_bytes;
  if (o.segment_bytes < min_bytes)
    return fail(ErrorCode::usage,
                fmt::format("segment_bytes = {} cannot hold a batch of max_batch_bytes = {}; use at least {}",
                            o.segment_bytes, o.max_batch_bytes, min_bytes));
  return {};
}

HardState JournalWriter::next_hard_state(std::uint64_t newest_segment_id) const {
  return maintenance_.next_state(newest_segment_id, durable_index_, durable_chain_);
}

void JournalWriter::begin_segment(const WritableSegment& segment) {
  LOCKSTEP_ASSERT(stage_ == Stage::between && all_durable(),
                  "a segment must be sealed and durable before the next begins");
  segment_ = segment;
  stage_ = Stage::open;
  seal_.start(segment.header, position_);
  offset_ = sizeof(SegmentHeader);
  usage_ = {.segment_id = segment.header.segment_id, .segment_bytes = segment.header.segment_bytes};
  segment_base_ = submitted_;
  last_checksum_ = segment.header.checksum;
  schema_written_ = schema_bytes_ == 0;
  maintenance_.add_segment({segment.header.segment_id, position_.index + 1});
  ++counters_.segments;
}

bool JournalWriter::fits(std::uint32_t total_bytes) const {
  const std::uint64_t schema_bytes = schema_written_ ? 0 : schema_block_bytes();
  return offset_ + schema_bytes + total_bytes + seal_block_bytes <= segment_.header.segment_bytes;
}

bool JournalWriter::can_append() const {
  if (failure_ || closing_) return false;
  if (held_ || truncate_target_) return false;  // The next batch must not overtake them.
  // A batch that waits in a group needs no slot, but must have its space on the disk.
  if (syncs_each_write() && !can_submit()) return false;
  if (!preallocator_.ready().empty()) return true;
  const std::uint32_t group_bytes = group_.empty() ? 0 : block_total_bytes(group_.bytes());
  return stage_ == Stage::open && fits(group_bytes + block_total_bytes(options_.max_batch_bytes));
}

void JournalWriter::append(const BatchView& batch, std::uint64_t term) {
  LOCKSTEP_ASSERT(can_append(), "append() requires can_append()");
  LOCKSTEP_ASSERT(batch.header->index == appended_index() + 1, "batch index must be contiguous");
  LOCKSTEP_ASSERT(batch.header->schema_id == schema_id_ || is_quiet(batch), "batch schema id must match the journal's");
  LOCKSTEP_ASSERT(batch.payload.size() <= options_.max_batch_bytes, "batch size must not exceed max_batch_bytes");
  if (joins_group(batch, term)) return group_.add(batch, term);
  held_ = batch;
  held_term_ = term;
  borrowed_index_ = batch.header->index;
  submit_waiting();
}

bool JournalWriter::joins_group(const BatchView& batch, std::uint64_t term) const {
  const bool must_wait = durability() == Durability::none || !group_.empty() || written_ != submitted_;
  if (!must_wait || !group_.can_add(batch, term)) return false;
  // submit_batch() reports a batch that was corrupted in memory.
  const Digest& previous_chain = group_.empty() ? position_.chain : group_.header().chain;
  if (batch.header->prev_chain != previous_chain) return false;
  return batch.payload.size() > inline_payload_bytes || hash_payload(batch.payload) == batch.header->payload_digest;
}

/// Returns when the group should be written, or INT64_MAX if it waits for a completion or is empty.
inline std::int64_t JournalWriter::group_due_ns() const {
  const bool is_ready = !group_.empty() && can_submit() && !failure_;
  if (!is_ready) return INT64_MAX;
  const bool delays_other_work = held_ || truncate_target_ || closing_;
  if (delays_other_work) return INT64_MIN;
  if (durability() == Durability::none) return next_group_ns_;
  return written_ == submitted_ ? INT64_MIN : INT64_MAX;
}

/// Returns true if a block with batches can be submitted now. Otherwise starts what must precede it.
[[gnu::always_inline]] inline bool JournalWriter::begin_block(std::size_t payload_bytes) {
  if (stage_ != Stage::open || failure_) return false;
  if (!fits(block_total_bytes(payload_bytes))) {
    stage_ = Stage::seal_pending;
    return false;
  }
  if (!schema_written_ && slot_free()) submit_schema();
  return schema_written_ && slot_free();
}

/// Submits the group and the held batch, as far as possible. Returns the number of submitted blocks.
int JournalWriter::submit_waiting() {
  const std::uint64_t before = submitted_;
  if (polled_at_ns_ >= group_due_ns() && begin_block(group_.bytes())) submit_group();
  const bool is_held_next = held_ && group_.empty();
  if (is_held_next && joins_group(*held_, held_term_)) {
    group_.add(*held_, held_term_);
    held_.reset();
  } else if (is_held_next && begin_block(held_->payload.size())) {
    submit_batch(*held_, held_term_);
    held_.reset();
  }
  return static_cast<int>(submitted_ - before);
}

void JournalWriter::submit_group() {
  // The slot keeps the payload until the write completes, and its old buffer collects the next group.
  GroupBuilder& full = slot_of(submitted_ + 1).group;
  std::swap(full, group_);
  group_.clear();
  next_group_ns_ = polled_at_ns_ + options_.group_interval_ns;
  BlockHeader header = full.header();
  submit(header, {.payload = full.payload()});
}

void JournalWriter::submit_schema() {
  BlockHeader header = control_header(BlockType::schema, segment_.header, position_);
  header.schema_id = schema_id_;
  const std::span<const std::byte> payload = schema_.span().first(schema_bytes_);
  schema_written_ = true;
  submit(header, {.payload = payload});
}

void JournalWriter::submit_control(BlockType type, std::span<const std::byte> payload) {
  BlockHeader header = control_header(type, segment_.header, position_);
  submit(header, {.payload = payload});
}

[[gnu::no_stack_protector]] void JournalWriter::submit_batch(const BatchView& batch, std::uint64_t term) {
  const BatchHeader& logical = *batch.header;
  BlockHeader header = batch_block(logical);
  header.term = term;
  if (const auto defect = continuity_defect(position_, header)) {
    failure_ = Error{
        ErrorCode::corrupt,
        fmt::format("batch {} does not follow batch {}: {}; the batch was corrupted in memory, so it was not written",
                    logical.index, position_.index, *defect)};
    return;
  }
  if (logical.payload_bytes == batch.payload.size() && submit(header, batch)) return;
  failure_ = Error{ErrorCode::corrupt, fmt::format("batch {} changed in memory after hashing (payload digest "
                                                   "mismatch) and was not written; check this host's memory",
                                                   logical.index)};
}

/// Writes a block. `content` has a header only if it is a batch. Returns false if that batch does not match its digest.
[[gnu::no_stack_protector]] bool JournalWriter::submit(BlockHeader& header, const BatchView& content) {
  LOCKSTEP_ASSERT(slot_free(), "at most max_inflight blocks may be in flight");
  const std::span<const std::byte> payload = content.payload;
  const JournalPosition end = holds_batches(header.type) ? position_after(batch_header_of(header)) : position_;
  Slot& slot = slot_of(submitted_ + 1);
  header.cluster_id = segment_.header.cluster_id;
  header.segment_id = segment_.header.segment_id;
  header.nonce = segment_.header.nonce;
  header.file_offset = offset_;
  header.block_no = static_cast<std::uint32_t>(submitted_ + 1 - segment_base_);
  // Cap the recorded commit index at the truncation point, so that batches about to be removed never appear committed.
  const std::uint64_t kept_index = truncate_target_ ? truncate_target_->index : end.index;
  header.commit_index = std::min(commit_index_, kept_index);
  header.durable_block = durable_ > segment_base_ ? durable_ - segment_base_ : 0;
  header.prev_block = last_checksum_;
  const std::size_t header_bytes = block_header_bytes(payload.size());
  // For a payload below batch_memory_, the difference wraps around, so one comparison checks both ends.
  const std::size_t at =
      reinterpret_cast<std::uintptr_t>(payload.data()) - reinterpret_cast<std::uintptr_t>(batch_memory_.data());
  const bool is_in_place = at < batch_memory_.size();
  const auto block =
      is_in_place ? batch_memory_.subspan(at - header_bytes, header_bytes) : slot.block.span().first(header_bytes);
  const Digest digest = build_block(header, payload, block, content.sector_hashes);
  if (content.header != nullptr && digest != content.header->payload_digest) return false;
  std::memcpy(&last_checksum_, block.data(), sizeof last_checksum_);
  position_ = end;

  // A synced write makes only its own block durable, so it can replace a sync only if all earlier blocks are durable.
  const bool replaces_sync = options_.synced_writes && syncs_each_write() && all_durable();
  slot.mode = replaces_sync ? WriteMode::synced : WriteMode::plain;
  if (durability() == Durability::none) slot.mode = WriteMode::background;
  ++submitted_;
  if (slot.mode == WriteMode::synced) begin_sync({submitted_, position_.index, position_.chain, offset_});
  slot.offset = offset_;
  slot.block_no = header.block_no;
  slot.total_bytes = block_total_bytes(payload.size());
  slot.index = position_.index;
  slot.chain = position_.chain;
  slot.written = false;
  slot.pieces[0] = {block.data(), is_in_place ? slot.total_bytes : header_bytes};
  std::size_t pieces = 1;
  if (payload.size() > inline_payload_bytes) {
    LOCKSTEP_ASSERT(is_padded_for_journal(payload), "batch buffer must be padded by pad_for_journal()");
    if (!is_in_place) {
      slot.pieces[1] = {const_cast<std::byte*>(payload.data()), round_up_to_block(payload.size())};
      pieces = 2;
    }
  }
  if (holds_batches(header.type)) {
    seal_.add_batches(header, offset_);
    preallocator_.count_block(slot.total_bytes);
  }
  offset_ += slot.total_bytes;
  LOCKSTEP_ASSERT(offset_ <= segment_.header.segment_bytes, "a block must end inside its segment");
  usage_.used_bytes = offset_;
  usage_.payload_bytes += payload.size();
  usage_.records += header.record_count;
  usage_.last_index = position_.index;
  tail_marked_ = header.type == BlockType::mark || header.type == BlockType::seal;
  ++counters_.blocks;
  counters_.bytes += slot.total_bytes;
  ++outstanding_;
  disk_->submit_write(segment_.file, slot.offset, std::span(slot.pieces).first(pieces),
                      (submitted_ - 1) % slots_.size(), slot.mode);
  return true;
}

[[gnu::no_stack_protector]] int JournalWriter::poll(std::int64_t now_ns) {
  int done = reap(now_ns);
  if (failure_) return done;
  if (truncate_target_) done += advance_truncation();
  if (stage_ != Stage::open) done += switch_segment();
  if (has_waiting_blocks()) done += submit_waiting();
  if (now_ns >= sync_due_ns()) done += sync_written();
  if (now_ns >= mark_due_ns()) done += submit_mark();
  if (needs_maintenance()) done += start_maintenance();
  if (needs_segment() && now_ns >= preallocator_.retry_at_ns()) done += start_preallocation();
  if (may_zero_next_segment()) done += zero_next_segment();
  if (!packing_.empty()) done += start_packing();
  if (!tasks_.empty()) done += advance_tasks();
  packing_.pacer().set_journal_bytes(counters_.bytes);
  preallocator_.pace(counters_.bytes, stage_ != Stage::open);
  return done;
}

void JournalWriter::submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) {
  ++outstanding_;
  disk_->submit_background(std::move(work), token);
}

int JournalWriter::start_packing() {
  if (closing_ || stage_ != Stage::open) return 0;
  if (!packing_.begin(hard_state())) return 0;
  const auto pack = [this](Disk& disk) -> Result<void> {
    packing_.run(disk);
    return {};
  };
  submit_background(pack, packing_token);
  return 1;
}

void JournalWriter::run_in_background(std::function<void()> work, std::function<void()> done) {
  tasks_.push_back({std::move(work), std::move(done)});
  if (tasks_.size() == 1 && !failure_) advance_tasks();
}

int JournalWriter::advance_tasks() {
  if (closing_ || first_task_ == FirstTask::running) return 0;
  if (first_task_ == FirstTask::finished) {
    first_task_ = FirstTask::waiting;
    tasks_.front().done();
    tasks_.pop_front();
    if (tasks_.empty()) return 1;
  }
  first_task_ = FirstTask::running;
  const auto work = [task = &tasks_.front()](Disk&) -> Result<void> {
    task->work();
    return {};
  };
  submit_background(work, task_token);
  return 1;
}

[[gnu::noinline, gnu::no_stack_protector]] void JournalWriter::finish_operations(
    std::span<const DiskCompletion> completions, std::int64_t now_ns) {
  for (const DiskCompletion& completion : completions) {
    --outstanding_;
    if (completion.token < slots_.size()) {
      Slot& slot = slots_[completion.token];
      finish_write(slot, completion.result);
      if (slot.mode == WriteMode::synced) finish_sync(0, now_ns);
    } else if (completion.token == sync_token) {
      finish_sync(completion.result, now_ns);
    } else if (completion.token == preallocation_token) {
      finish_preallocation(now_ns);
    } else if (completion.token == packing_token) {
      packing_.finish();
    } else if (completion.token == task_token) {
      first_task_ = FirstTask::finished;
    } else {
      finish_maintenance();
    }
  }
}

[[gnu::always_inline]] inline void JournalWriter::finish_write(Slot& slot, std::int64_t result) {
  if (failure_) return;
  if (result != static_cast<std::int64_t>(slot.total_bytes))
    return fail_with(fmt::format("write block {} at offset {} of {}/{}: {}", slot.block_no, slot.offset, directory_,
                                 segment_name(segment_.header.segment_id), reason_of(result, slot.total_bytes)));
  LOCKSTEP_ASSERT(!slot.written, "a write must complete only once");
  slot.written = true;
  // Writes complete in any order, but a block counts as written only once all earlier blocks are.
  while (written_ < submitted_ && slot_of(written_ + 1).written) {
    ++written_;
    const Slot& next = slot_of(written_);
    written_index_ = next.index;
    witness_.set_index(written_index_);
    written_chain_ = next.chain;
    written_offset_ = next.offset;
  }
}

[[gnu::always_inline]] inline void JournalWriter::finish_sync(std::int64_t result, std::int64_t now_ns) {
  sync_running_ = false;
  if (failure_) return;
  if (result != 0)
    return fail_with(
        fmt::format("sync {}/{}: {}", directory_, segment_name(segment_.header.segment_id), reason_of(result, 0)));
  LOCKSTEP_ASSERT(durable_ < sync_covers_.block && sync_covers_.block <= written_,
                  "a sync must cover only blocks whose writes have completed");
  sync_latency_.add(now_ns - sync_started_ns_);
  durable_ = sync_covers_.block;
  durable_index_ = sync_covers_.index;
  durable_chain_ = sync_covers_.chain;
  idle_since_ns_ = now_ns;

  const SegmentMarks::Block block{static_cast<std::uint32_t>(segment_.header.segment_id),
                                  static_cast<std::uint32_t>(sync_covers_.offset / disk_block_bytes)};
  maintenance_.marks().last_durable.store(block, std::memory_order_relaxed);
}

void JournalWriter::begin_sync(const Progress& covered) {
  LOCKSTEP_ASSERT(!sync_running_ && !failure_, "only one sync may run at a time, and none after a failure");
  sync_running_ = true;
  sync_covers_ = covered;
  sync_started_ns_ = polled_at_ns_;
  ++counters_.syncs;
}

/// Returns when the next sync should start, or INT64_MAX if it waits for a completion.
inline std::int64_t JournalWriter::sync_due_ns() const {
  const bool can_sync = !failure_ && !sync_running_ && written_ != durable_;
  if (!can_sync) return INT64_MAX;
  // A switch of segments, a truncation and close() all wait until every block is durable.
  const bool may_wait = !syncs_each_write() && stage_ == Stage::open && !truncating() && !closing_;
  return may_wait ? sync_started_ns_ + options_.sync_interval_ns : INT64_MIN;
}

int JournalWriter::sync_written() {
  begin_sync({written_, written_index_, written_chain_, written_offset_});
  ++outstanding_;
  disk_->submit_sync(segment_.file, sync_token);
  return 1;
}

/// Performs the next step from a full segment to a new one: seals the full one, or opens the next.
int JournalWriter::switch_segment() {
  if (stage_ == Stage::seal_pending && slot_free()) {
    submit_control(BlockType::seal, seal_.payload());
    stage_ = Stage::between;
    return 1;
  }
  if (stage_ != Stage::between || !all_durable()) return 0;
  if (closing_ && !has_waiting_blocks()) return 0;
  if (preallocator_.ready().empty() || preallocator_.is_zeroing()) return 0;
  if (segment_.file != FileId::none) disk_->close(segment_.file);
  pack_later(usage_);
  begin_segment(preallocator_.take());
  return 1;
}

/// Returns when a MARK should be written, or INT64_MAX if the tail needs none or is not durable.
inline std::int64_t JournalWriter::mark_due_ns() const {
  const bool needs_mark =
      all_durable() && !tail_marked_ && !has_waiting_batches() && stage_ == Stage::open && !failure_;
  if (!needs_mark) return INT64_MAX;
  return closing_ ? INT64_MIN : idle_since_ns_ + mark_after_ns_;
}

int JournalWriter::submit_mark() {
  if (fits(block_total_bytes(0))) {
    submit_control(BlockType::mark, {});
    ++counters_.marks;
  } else {
    stage_ = Stage::seal_pending;
  }
  return 1;
}

std::size_t JournalWriter::wanted_segments() const {
  if (closing_) return has_waiting_blocks() ? 1 : 0;
  // Right after a live upgrade, postpone preallocating segments until 128 KiB have been written. Preallocation would
  // slow the writes that the leader election and the first client replies wait for.
  constexpr std::uint64_t first_writes_bytes = 128U << 10U;
  const bool follows_upgrade =
      stage_ == Stage::open && preallocator_.is_small(segment_.header.segment_id) && offset_ < first_writes_bytes;
  if (follows_upgrade && fits(block_total_bytes(options_.max_batch_bytes))) return 0;
  return options_.preallocated_segments;
}

inline bool JournalWriter::needs_segment() const {
  const std::size_t ready = preallocator_.ready().size();
  if (ready >= options_.preallocated_segments) return false;  // The usual case, which needs no wanted_segments().
  const bool may_start = !failure_ && !maintenance_running_ && preallocator_.is_idle();
  return may_start && ready < wanted_segments();
}

int JournalWriter::start_preallocation() {
  submit_background(preallocator_.begin_creating(position_.time_ns), preallocation_token);
  return 1;
}

inline bool JournalWriter::may_zero_next_segment() const {
  if (!preallocator_.is_idle() || preallocator_.ready().empty()) return false;
  const bool gains_from_zeros = stage_ == Stage::open && !closing_ && preallocator_.gains_from_zeros();
  if (!gains_from_zeros) return false;
  if (!segment_.has_written_zeros) return true;
  return !preallocator_.ready().front().has_written_zeros && offset_ >= segment_.header.segment_bytes / 4;
}

int JournalWriter::zero_next_segment() {
  if (preallocator_.ready().front().has_written_zeros) {
    stage_ = Stage::seal_pending;  // The load has dropped, so continue where syncs are fast.
  } else {
    submit_background(preallocator_.begin_zeroing(), preallocation_token);
  }
  return 1;
}

void JournalWriter::finish_preallocation(std::int64_t now_ns) {
  auto fatal = preallocator_.finish_task(now_ns, /*may_prune=*/!closing_);
  if (fatal && !failure_) failure_ = std::move(fatal);
}

Result<void> JournalWriter::truncate_to(const JournalPosition& target) {
  const bool is_in_range = target.index >= commit_index_ && target.index <= appended_index();
  if (!is_in_range || truncate_target_)
    return fail(ErrorCode::usage, fmt::format("cannot truncate the journal to batch {}: the batch is not between the "
                                              "commit index {} and the last index {}, or another truncation is pending",
                                              target.index, commit_index_, appended_index()));
  truncate_target_ = target;
  return {};
}

/// Performs the next step of a pending log truncation. The steps are: wait for in-flight writes, lower the durable
/// index in the hard state, and write the TRUNCATE block.
int JournalWriter::advance_truncation() {
  const bool is_io_finished = !has_waiting_batches() && all_durable() && !maintenance_running_;
  if (!is_io_finished) return 0;
  const JournalPosition& target = *truncate_target_;
  if (durable_index_ > target.index) {
    durable_index_ = target.index;
    durable_chain_ = target.chain;
  }
  const HardState& state = hard_state();
  if ((state.flags & hard_state_has_truncates) == 0 || state.durable_index > target.index) {
    maintenance_.request_truncate_flag();
    return 0;
  }
  if (stage_ != Stage::open) return 0;
  const TruncateTarget payload = truncate_target(target);
  if (!fits(block_total_bytes(sizeof payload))) {
    stage_ = Stage::seal_pending;
    return 1;
  }
  BlockHeader header = control_header(BlockType::truncate, segment_.header, position_);
  LOCKSTEP_ASSERT(target.index <= position_.index, "a truncation must not extend the journal");
  position_ = target;
  seal_.rewind_to(target);
  written_index_ = durable_index_ = borrowed_index_ = target.index;
  witness_.set_index(written_index_);
  submit(header, {.payload = object_bytes(payload)});
  truncate_block_ = submitted_;
  truncate_target_.reset();
  return 1;
}

inline bool JournalWriter::needs_maintenance() const {
  if (failure_ || maintenance_running_) return false;
  // close() stores the pending requests itself, but a truncation cannot finish without its update.
  const bool serves_requests = !closing_ || truncate_target_;
  return preallocator_.is_created() || (serves_requests && maintenance_.due(durable_index_));
}

int JournalWriter::start_maintenance() {
  maintenance_running_ = true;
  const std::uint64_t newest_segment_id = preallocator_.begin_hard_state_update();
  maintenance_.begin(next_hard_state(newest_segment_id));
  submit_background([this](Disk& disk) { return maintenance_.run(disk); }, maintenance_token);
  return 1;
}

void JournalWriter::finish_maintenance() {
  maintenance_running_ = false;
  auto fatal = maintenance_.finish();
  if (fatal && !failure_) failure_ = std::move(fatal);
  preallocator_.finish_hard_state_update(/*has_succeeded=*/!failure_);
}

std::int64_t JournalWriter::deadline_ns() const {
  std::int64_t deadline = all_durable() ? mark_due_ns() : sync_due_ns();
  if (needs_segment()) deadline = std::min(deadline, preallocator_.retry_at_ns());
  return group_.empty() ? deadline : std::min(deadline, group_due_ns());
}

Result<void> JournalWriter::close(const std::function<void()>& poll_disk) {
  closing_ = true;
  const bool is_needed = wanted_segments() > 0 && !preallocator_.is_zeroing();
  preallocator_.pacer().set_mode(is_needed ? Pacer::Mode::urgent : Pacer::Mode::cancelled);
  packing_.pacer().set_mode(Pacer::Mode::cancelled);
  const auto settled = [this] { return all_durable() && tail_marked_ && !has_waiting_blocks(); };
  const auto stuck = [this] {
    return failure_ || (has_waiting_blocks() && out_of_space() && stage_ == Stage::between);
  };
  // Drain in-flight operations even after a failure. They use this object's memory and the batch buffers.
  while (outstanding_ > 0 || (!stuck() && !settled())) {
    if (poll_disk) poll_disk();
    if (poll(idle_since_ns_) == 0) std::this_thread::yield();
  }
  if (failure_) return std::unexpected(*failure_);
  if (has_waiting_blocks()) return std::unexpected(*out_of_space());
  const std::uint64_t witness_id = hard_state().witness_id;
  LOCKSTEP_TRY(maintenance_.store(closed_hard_state(preallocator_.newest_segment_id())));
  if (hard_state().witness_id == 0) Witness::remove(*disk_, witness_id);
  return {};
}

/// Returns the hard state of a journal whose batches are all durable.
HardState JournalWriter::closed_hard_state(std::uint64_t newest_segment_id) const {
  HardState state = next_hard_state(newest_segment_id);
  if (durability() != Durability::fsync) state.witness_id = 0;
  return state;
}

Result<void> JournalWriter::shrink(const std::function<void()>& poll_disk) {
  // Bounds the shutdown time. The next process queues the remaining segments.
  constexpr int max_packed_segments = 3;
  LOCKSTEP_ASSERT(closing_ && all_durable(), "shrink() requires a successful close()");
  if (!options_.pack || segment_.file == FileId::none) return {};
  if (!packing_.was_used() && !usage_.is_worth_packing()) return {};
  if (stage_ != Stage::between) {
    stage_ = Stage::seal_pending;
    switch_segment();
    LOCKSTEP_TRY(close(poll_disk));
  }
  // Remove the unused preallocated segments. Update the hard state first and then remove the files from the highest id
  // down, so that a crash leaves no gap in the segment ids.
  const HardState state = closed_hard_state(segment_.header.segment_id);
  LOCKSTEP_TRY(maintenance_.store(state));
  for (std::uint64_t id = preallocator_.newest_segment_id(); id > state.newest_segment_id; --id) {
    LOCKSTEP_TRY(disk_->remove(directory_ + "/" + segment_name(id)));
    LOCKSTEP_TRY(disk_->sync_directory(directory_));
  }

  pack_later(usage_);  // Comes first, because a DirectoryWatcher takes a short segment without that mark for damage.
  LOCKSTEP_TRY(disk_->truncate(segment_.file, offset_));
  for (int i = 0; i < max_packed_segments && packing_.begin(state); ++i) {
    packing_.run(*disk_);
    packing_.finish();
  }
  return {};
}

// `what` follows "cannot ", as in "write block 7 at offset 8192 of PATH: REASON".
void JournalWriter::fail_with(const std::string& what) {
  std::exchange(witness_, {}).set_index(Witness::unproven);  // The page cache may hold batches that the disk lacks.
  const char* const outcome = syncs_each_write() ? "will not be acknowledged" : "may be lost";
  failure_ = Error{ErrorCode::io, fmt::format("cannot {}; batches after batch {} are not durable and {}; the node is "
                                              "stopping; check the disk before restarting",
                                              what, durable_index_, outcome)};
}

}  // namespace lockstep
