// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/indexes/index_entries.hpp"

#include <algorithm>
#include <cstring>
#include <span>

namespace lockstep {
namespace {

/// Reads the Strings of an actor whose arena need not be the current one.
class CurrentTexts final : public detail::TextSource {
 public:
  explicit CurrentTexts(const Arena& arena) : arena_(arena) {}

  [[nodiscard]] std::string_view read(BlockRef block, std::size_t bytes) const override {
    return {reinterpret_cast<const char*>(arena_.at(block)), bytes};
  }

 private:
  const Arena& arena_;
};

/// Reads the Strings of an actor as they were before its open step, which may have overwritten or freed them.
class CommittedTexts final : public detail::TextSource {
 public:
  CommittedTexts(const Arena& arena, std::string& text) : arena_(arena), text_(text) {}

  [[nodiscard]] std::string_view read(BlockRef block, std::size_t bytes) const override {
    text_ = CurrentTexts(arena_).read(block, bytes);
    arena_.undo_log().for_each([&](const UndoLog::Entry& saved) {
      const std::uint64_t begin = std::max(saved.offset(), block.offset());
      const std::uint64_t end = std::min(saved.offset() + saved.bytes(), block.offset() + bytes);
      if (begin >= end) return;
      LOCKSTEP_ASSERT(!saved.is_zeros(), "a committed String must not be in a free block");
      std::memcpy(&text_[begin - block.offset()], saved.old() + (begin - saved.offset()), end - begin);
    });
    return text_;
  }

 private:
  const Arena& arena_;
  std::string& text_;
};

/// Replaces each long String by its location, so that an unchanged one need not be read. The replacement is longer than
/// any inline String.
class TextLocations final : public detail::TextSource {
 public:
  explicit TextLocations(const UndoLog& log) : log_(log) {}

  [[nodiscard]] std::string_view read(BlockRef block, std::size_t bytes) const override {
    log_.for_each([&](const UndoLog::Entry& saved) {
      if (saved.offset() < block.offset() + bytes && block.offset() < saved.offset() + saved.bytes())
        has_writes_ = true;
    });
    location_[0] = ~block.offset();  // Inverted, because a SortKey must escape each zero byte.
    location_[1] = ~bytes;
    return {reinterpret_cast<const char*>(location_), sizeof location_};
  }
  /// Returns true if the step may have written to one of the Strings.
  [[nodiscard]] bool has_writes() const { return has_writes_; }

 private:
  const UndoLog& log_;
  mutable std::uint64_t location_[2] = {};
  mutable bool has_writes_ = false;
};

}  // namespace

std::string_view IndexEntries::entry_of(const Actor& actor, std::uint32_t index) const {
  actor.type->indexes[index](actor.root(), actor.root(), CurrentTexts(*actor.arena), entry_);
  entry_.append_actor(actor.address());
  return entry_.view();
}

void IndexEntries::add(const Actor& actor) {
  for (std::uint32_t index = 0; index < actor.type->indexes.size(); ++index)
    indexes_[{actor.type->id, index}].insert(entry_of(actor, index));
}

void IndexEntries::add_in_bulk(const Actor& actor) {
  for (std::uint32_t index = 0; index < actor.type->indexes.size(); ++index)
    unsorted_[{actor.type->id, index}].add(entry_of(actor, index));
}

void IndexEntries::end_bulk_load() {
  for (auto& [index, sorter] : unsorted_) {
    SortedStrings& entries = indexes_[index];
    sorter.drain([&](std::string_view entry) { entries.append(entry); });
  }
  unsorted_.clear();
}

void IndexEntries::remove(const Actor& actor) {
  for (std::uint32_t index = 0; index < actor.type->indexes.size(); ++index)
    indexes_[{actor.type->id, index}].erase(entry_of(actor, index));
}

void IndexEntries::update(const Actor& actor) {
  const std::span<const std::byte> old = actor.arena->undo_log().root();
  LOCKSTEP_ASSERT(!old.empty(), "an actor's indexes must be updated before its commit");
  ActorHeader old_header;
  std::memcpy(&old_header, old.data(), sizeof old_header);
  if (old_header.invocations == 0) return add(actor);
  for (std::uint32_t index = 0; index < actor.type->indexes.size(); ++index) {
    const detail::SortKeyFunction read = actor.type->indexes[index];
    const std::byte* const old_root = old.data() + sizeof old_header;
    const TextLocations locations(actor.arena->undo_log());
    read(actor.root(), old_root, locations, old_entry_);
    read(actor.root(), actor.root(), locations, entry_);
    if (!locations.has_writes() && entry_.view() == old_entry_.view()) continue;
    read(actor.root(), old_root, CommittedTexts(*actor.arena, old_text_), old_entry_);
    old_entry_.append_actor(actor.address());
    SortedStrings& entries = indexes_[{actor.type->id, index}];
    const bool was_indexed = entries.erase(old_entry_.view());
    LOCKSTEP_ASSERT(was_indexed, "an index must hold the committed values of each actor");
    entries.insert(entry_of(actor, index));
  }
}

std::string_view IndexEntries::next(detail::IndexId index, std::string_view from, bool is_inclusive) const {
  const auto found = indexes_.find(index);
  return found == indexes_.end() ? std::string_view() : found->second.next(from, is_inclusive);
}

bool IndexEntries::contains(const Actor& actor) const {
  for (std::uint32_t index = 0; index < actor.type->indexes.size(); ++index) {
    const std::string_view entry = entry_of(actor, index);
    if (next({actor.type->id, index}, entry, /*is_inclusive=*/true) != entry) return false;
  }
  return true;
}

std::size_t IndexEntries::size() const {
  std::size_t total = 0;
  for (const auto& [index, entries] : indexes_) total += entries.size();
  return total;
}

}  // namespace lockstep
