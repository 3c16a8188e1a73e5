// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/write_checker.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "actors/src/memory/quarantine.hpp"
#include "base/aligned_buffer.hpp"
#include "lockstep/state_view.hpp"

namespace lockstep {
namespace {

/// To find untracked writes, an actor's whole memory is compared with a copy. This limits the average number of bytes
/// compared per invocation: an actor up to this size is checked after every invocation, and a larger one less often.
constexpr std::uint64_t compared_bytes_per_invocation = 16U << 10U;
/// A handler's first invocations are each followed by a check of the whole actor, however large, so that a short test
/// fails at the faulty message. These additional checks stop once they have read this many bytes for that handler.
constexpr std::uint64_t early_bytes_per_handler = 256U << 20U;
/// To report a write that bypassed the write barrier, the checker looks up which field contains the written byte. Each
/// lookup reads the actor's whole memory, so this constant limits the lookups per handler call.
constexpr int max_owner_lookups = 64;

std::optional<StateLocation> locate_in(const Actor& actor, std::uint64_t offset) {
  std::vector<std::byte> image;
  while (image.size() < actor.arena->header().high_water_bytes) {
    const std::span<std::byte> piece = actor.arena->piece_at(image.size());
    image.append_range(piece);
  }
  try {
    const StateDescriptor descriptor = actor.type->describe();
    return StateView(descriptor, image).locate(offset);
  } catch (const StateError&) {
    return std::nullopt;  // The handler is in the middle of a container operation.
  }
}

struct WriteTarget {
  std::string field;
  std::string text;  ///< Completes "untracked write in ACTOR: the handler of MESSAGE at seq N ...".
};

/// Describes a handler's untracked write to the byte at `offset`, for the error report. `owner` is the field to which
/// that byte last belonged, if known.
WriteTarget describe_target(const Actor& actor, const ShadowImage& shadow, std::uint64_t offset,
                            const std::string& owner) {
  const std::optional<StateLocation> location = locate_in(actor, offset);
  if (!owner.empty() && (!location || (!location->in_value && owner.starts_with(location->path + '['))))
    return {owner, fmt::format("wrote to freed memory that belonged to {}; do not use a reference after its element is "
                               "erased or its Vector or Ring grows",
                               owner)};
  WriteTarget target{"", "wrote to memory that no field owns"};
  if (location)
    target = {location->path, (location->in_value ? "wrote to " : "wrote outside the elements of ") + location->path};
  // If memory that the handler was allowed to write ends just before this byte, name that field: the handler probably
  // wrote past its end. Search 8 bytes back, because an overrun goes unnoticed where it leaves bytes unchanged.
  for (std::uint64_t at = offset; at-- > 0 && offset - at <= 8;) {
    if (!shadow.is_declared(at)) continue;
    if (const auto previous = locate_in(actor, at)) {
      target.text += fmt::format(" (just after {})", previous->path);
      if (!location) target.field = previous->path;
    }
    break;
  }
  target.text +=
      ", bypassing lockstep's change tracking; check for mutable, const_cast, a dangling reference or a write past "
      "the end of an element";
  return target;
}

}  // namespace

void ShadowImage::assign(const Arena& arena) {
  expected_.clear();
  declared_.clear();
  is_touched_.clear();
  touched_lines_.clear();
  stale_.clear();
  copy(arena, {0, arena.image().size()});
}

void ShadowImage::refresh(const Arena& arena) {
  for (const std::uint64_t line : touched_lines_) {
    is_touched_[line] = false;
    std::memset(&declared_[line * line_bytes], 0, line_bytes);
    // A rollback may have shrunk the arena, and copy() stops at the arena's end. Zero the line first, so that no old
    // bytes remain past that end.
    std::memset(&expected_[line * line_bytes], 0, line_bytes);
    copy(arena, {line * line_bytes, line_bytes});
  }
  touched_lines_.clear();
  for (const Range& range : stale_) copy(arena, range);
  stale_.clear();
  copy(arena, {0, sizeof(ArenaHeader)});
}

void ShadowImage::declare(std::uint64_t offset, std::uint64_t bytes) {
  touch(offset, bytes, true);
}

void ShadowImage::release(const Arena& arena, std::uint64_t offset, std::uint64_t bytes) {
  touch(offset, bytes, false);
  copy(arena, {offset, bytes});
}

std::optional<std::uint64_t> ShadowImage::revert(const Arena& arena, std::uint64_t offset, std::uint64_t bytes) {
  const std::uint64_t end = std::min(offset + bytes, arena.header().high_water_bytes);
  cover(end);
  std::optional<std::uint64_t> first;
  while (offset < end) {
    offset = find_flag(offset, end, false);
    if (offset >= end) break;
    const std::span<std::byte> actual = arena.piece_at(offset);
    const std::byte* const expected = &expected_[offset];
    const std::uint64_t count = find_flag(offset, std::min(end, offset + actual.size()), true) - offset;
    if (std::memcmp(actual.data(), expected, count) != 0) {
      const auto equal_bytes = std::mismatch(expected, expected + count, actual.data()).first - expected;
      if (!first) first = offset + static_cast<std::uint64_t>(equal_bytes);
      std::memcpy(actual.data(), expected, count);
    }
    offset += count;
  }
  return first;
}

std::optional<std::uint64_t> ShadowImage::revert_nearby(const Arena& arena) {
  for (const std::uint64_t line : touched_lines_) {
    if (const auto first = revert(arena, line == 0 ? 0 : (line - 1) * line_bytes, 3 * line_bytes)) return first;
  }
  return std::nullopt;
}

void ShadowImage::cover(std::uint64_t end) {
  if (end <= expected_.size()) return;
  expected_.resize(round_up(end, line_bytes));
  declared_.resize(expected_.size());
  is_touched_.resize(expected_.size() / line_bytes);
}

void ShadowImage::touch(std::uint64_t offset, std::uint64_t bytes, bool declared) {
  suspect(offset, bytes);
  std::memset(&declared_[offset], declared ? 1 : 0, bytes);
}

void ShadowImage::suspect(std::uint64_t offset, std::uint64_t bytes) {
  cover(offset + bytes);
  for (std::uint64_t line = offset / line_bytes; line * line_bytes < offset + bytes; ++line) {
    if (!is_touched_[line]) touched_lines_.push_back(line);
    is_touched_[line] = true;
  }
}

/// Updates the copy with the arena's current bytes in `range`, ignoring any part beyond the arena's used size.
void ShadowImage::copy(const Arena& arena, Range range) {
  const std::uint64_t end = std::min(range.offset + range.bytes, arena.header().high_water_bytes);
  if (range.offset >= end) return;
  cover(end);

  for (std::uint64_t offset = range.offset; offset != end;) {
    const std::span<const std::byte> piece = arena.piece_at(offset);
    const std::uint64_t bytes = std::min(piece.size(), end - offset);
    std::memcpy(&expected_[offset], piece.data(), bytes);
    offset += bytes;
  }
}

/// Returns the first byte in [begin, end) that the handler has declared as writable or, if `declared` is false, the
/// first that it has not. Returns `end` if there is none.
std::uint64_t ShadowImage::find_flag(std::uint64_t begin, std::uint64_t end, bool declared) const {
  const auto* const flag =
      static_cast<const std::uint8_t*>(std::memchr(&declared_[begin], declared ? 1 : 0, end - begin));
  return flag == nullptr ? end : static_cast<std::uint64_t>(flag - declared_.data());
}

WriteChecker::WriteChecker(HostHandle host, std::optional<UntrackedWrite> watched)
    : host_(host), watched_(std::move(watched)) {
  host.observe_invocations(this);
}

void WriteChecker::before(const Invocation& invocation) {
  const Actor& actor = invocation.actor;
  if (running_.empty()) open_.clear();
  actor_ = &actor;
  const bool finds_line = is_watched() && watched_->seq == invocation.delivery.cause_seq && invocation.is_first;
  const auto memory = finds_line ? watchable_memory(*actor.arena) : std::span<const std::byte>();
  tracked_ = invocation.is_first ? &open(actor)
                                 : std::ranges::find(open_, &actor, [](auto each) { return each.first; })->second;
  tracked_->handler = &invocation.handler;
  tracked_->seq = invocation.delivery.cause_seq;
  tracked_->starting = actor.is_new();
  running_.push_back({actor_, tracked_, tracked_->handler});
  begin_user_code();
  if (!finds_line || watched_->offset >= memory.size()) return;
  watch_.emplace().add(memory.subspan(watched_->offset, 1));
  watch_->start();
}

/// Brings the copy of an actor up to date, before its first handler in a transaction.
WriteChecker::Tracked& WriteChecker::open(const Actor& actor) {
  Arena& arena = *actor.arena;
  arena.reserve_guard(sizeof(ArenaHeader) + class_bytes(size_class(actor.type->first_block_bytes())));
  const bool is_small = arena.image().size() <= compared_bytes_per_invocation;
  if (small_actors_.size() == open_.size()) small_actors_.emplace_back().is_small = true;
  Tracked& tracked = is_small ? small_actors_[open_.size()] : large_actors_[actor.address()];
  if (is_small || tracked.handler == nullptr) {
    tracked.shadow.assign(arena);
  } else {
    tracked.shadow.refresh(arena);
  }
  open_.emplace_back(&actor, &tracked);
  return tracked;
}

/// Checks the writes of a new actor's start(), and then forgets which memory start() was allowed to write. Otherwise
/// the first handler could write to that memory without saving it in the undo log, and the bug would go unnoticed.
void WriteChecker::started() {
  compare_image();
  compare_guards();
  const Arena& arena = *actor_->arena;
  for (std::uint64_t at = 0; at < arena.header().high_water_bytes; at += arena.piece_at(at).size())
    tracked_->shadow.release(arena, at, arena.piece_at(at).size());
  tracked_->starting = false;
  begin_user_code();
}

void WriteChecker::begin_user_code() {
  in_user_code_ = true;
  owner_.clear();
  owner_may_change_ = false;
  if (tracked_->handler->is_query()) return;
  tracked_->shadow.declare(0, sizeof(ArenaHeader) + actor_->type->first_block_bytes());
  owner_lookups_left_ = is_watched() && watched_->seq == tracked_->seq ? max_owner_lookups : 0;
  look_up_owner();
}

void WriteChecker::on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) {
  if (!in_user_code_) {
    if (event == WriteEvent::inspect || arena.image().size() <= compared_bytes_per_invocation) return;
    const auto large =
        large_actors_.find(reinterpret_cast<const ActorHeader*>(arena.at(Arena::first_block))->address());
    if (large != large_actors_.end()) large->second.shadow.invalidate(offset, bytes);
    return;
  }
  if (&arena != actor_->arena) return note_reader_write(arena, event, offset, bytes);
  if (event == WriteEvent::preserve) return tracked_->shadow.suspect(offset, bytes);
  if (tracked_->handler->is_query()) return;
  if (event == WriteEvent::release) return tracked_->shadow.release(arena, offset, bytes);
  report(tracked_->shadow.revert(arena, offset, bytes));
  if (event == WriteEvent::declare) {
    tracked_->shadow.declare(offset, bytes);
    if (watched_ && watched_->offset - offset < bytes) owner_may_change_ = true;
  }
  if (owner_may_change_) look_up_owner();
}

/// Transaction::read() of an actor that has run in the transaction puts its temporary containers in that actor's arena.
void WriteChecker::note_reader_write(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) {
  const auto read = std::ranges::find(open_, &arena, [](const auto& each) { return each.first->arena; });
  if (read == open_.end()) return;
  if (event == WriteEvent::declare) read->second->shadow.declare(offset, bytes);
  if (event == WriteEvent::release) read->second->shadow.release(arena, offset, bytes);
}

void WriteChecker::after(TrapKind, std::span<const std::byte>) {
  in_user_code_ = false;
  const Arena& arena = *actor_->arena;
  if (is_watched()) report(tracked_->shadow.revert(arena, watched_->offset, 1));
  const auto nearby = tracked_->is_small ? std::nullopt : tracked_->shadow.revert_nearby(arena);
  report(nearby);
  if (nearby || is_comparison_due()) {
    compare_image();
  } else {
    tracked_->uncompared += 1;
  }
  compare_guards();
  running_.pop_back();
  if (running_.empty()) {
    if (watch_) watch_->stop();
    watch_.reset();
    return;
  }
  actor_ = running_.back().actor;
  tracked_ = running_.back().tracked;
  tracked_->handler = running_.back().handler;
  in_user_code_ = true;
}

void WriteChecker::settled(const Actor& actor, TrapKind, std::span<const StagedTimer>) {
  if (actor.header().stopped != 0) large_actors_.erase(actor.address());
}

void WriteChecker::before_compaction(const Actor& actor) {
  const auto large = large_actors_.find(actor.address());
  if (large == large_actors_.end()) return;
  if (large->second.uncompared != 0) catch_up(actor, large->second);
  large_actors_.erase(large);
}

void WriteChecker::finish() {
  for (auto& [address, tracked] : large_actors_)
    if (tracked.uncompared != 0) catch_up(*host_.find(address), tracked);
}

/// Compares all memory of a large actor, between handlers.
void WriteChecker::catch_up(const Actor& actor, Tracked& tracked) {
  owner_.clear();
  actor_ = &actor;
  tracked_ = &tracked;
  tracked.shadow.refresh(*actor.arena);
  compare_image();
}

std::optional<UntrackedWrite> WriteChecker::take_finding() {
  has_finding_.store(false, std::memory_order_relaxed);
  return std::exchange(finding_, std::nullopt);
}

bool WriteChecker::is_comparison_due() {
  if (tracked_->is_small || actor_->header().stopped != 0) return true;
  const std::uint64_t bytes = actor_->arena->header().high_water_bytes;
  if ((tracked_->uncompared + 1) * compared_bytes_per_invocation >= bytes) return true;
  std::uint64_t& early_bytes = early_bytes_[tracked_->handler];
  if (early_bytes >= early_bytes_per_handler) return false;
  early_bytes += bytes;
  return true;
}

void WriteChecker::compare_image() {
  report(tracked_->shadow.revert(*actor_->arena, 0, actor_->arena->header().high_water_bytes));
  tracked_->uncompared = 0;
}

/// Detects out-of-bounds writes. Each contiguous part of the arena's memory is followed by unused guard bytes, which
/// must stay zero.
void WriteChecker::compare_guards() {
  if (Quarantine::of(*actor_->arena) != nullptr) return;  // Its pieces have no guards. A later call compares them.

  static constexpr std::byte zeros[arena_guard_bytes] = {};
  for (std::uint64_t end = 0; end < actor_->arena->header().high_water_bytes;) {
    const std::span<std::byte> piece = actor_->arena->piece_at(end);
    std::byte* const guard = piece.data() + piece.size();
    end += piece.size();
    if (std::memcmp(guard, zeros, sizeof zeros) == 0) continue;
    std::memset(guard, 0, sizeof zeros);
    report(end);
  }
}

/// Finds the field that contains the watched byte. The search fails for a new element that its container does not point
/// to yet, so on_write_event() repeats it until it succeeds.
void WriteChecker::look_up_owner() {
  if (owner_lookups_left_ == 0) return;
  owner_lookups_left_ -= 1;
  const std::optional<StateLocation> location = locate_in(*actor_, watched_->offset);
  if (!location || !location->in_value) return;
  owner_ = location->path;
  owner_may_change_ = false;
}

void WriteChecker::report(std::optional<std::uint64_t> offset) {
  if (!offset || finding_ || (watched_ && !(is_watched() && watched_->offset == *offset))) return;
  const Handler& handler = *tracked_->handler;
  const WriteTarget target = describe_target(*actor_, tracked_->shadow, *offset, owner_);
  const std::string actor = detail::actor_name(actor_->type->name, actor_->address());
  std::string writer = handler.is_query()
                           ? fmt::format("the query {}", handler.message_name)
                           : fmt::format("the handler of {} at seq {}", handler.message_name, tracked_->seq);
  if (tracked_->starting) writer = fmt::format("start(), before {},", writer);
  if (!watched_ && tracked_->uncompared != 0) writer += ", or an earlier handler,";
  finding_ = {actor_->address(),
              *offset,
              tracked_->seq,
              actor,
              handler.message_name,
              target.field,
              fmt::format("untracked write in {}: {} {}", actor, writer, target.text)};
  has_finding_.store(true, std::memory_order_relaxed);
  if (!watch_) return;
  watch_->stop();
  Symbolizer symbolizer;
  const std::vector<SourceFrame> stores = watch_->stores(0, symbolizer);
  if (stores.empty() || stores.back().file.empty()) return;
  finding_->store = stores.back();
  finding_->text += "; written by " + stores.back().text();
}

}  // namespace lockstep
