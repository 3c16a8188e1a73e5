// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/change_tracker.hpp"

#include <algorithm>
#include <cstring>
#include <iterator>

#include "actors/src/state/container_layout.hpp"
#include "actors/src/state/state_text.hpp"

namespace lockstep {
namespace {

template <class T>
void sort_unique(std::vector<T>& values) {
  std::ranges::sort(values);
  values.erase(std::ranges::unique(values).begin(), values.end());
}

/// Returns the size of a value, excluding the arena blocks that it points to. For a stream event, the size includes the
/// message.
std::uint64_t inline_bytes(const StateView& value) {
  detail::StateWalk walk;
  return value.type().kind.starts_with("event") ? detail::StateReader(value, walk).bytes().size() : value.type().bytes;
}

std::uint32_t word_at(std::span<const std::byte> image, std::uint64_t offset) {
  std::uint32_t word = 0;
  std::memcpy(&word, &image[offset], sizeof word);
  return word;
}

/// Returns the offset of the field that holds the size of a Vector or Ring, or the slot count of a Pool.
std::uint64_t length_field(detail::StateReader::Kind kind) {
  if (kind == detail::StateReader::Kind::ring) return offsetof(detail::StoredRing, size);
  static_assert(offsetof(detail::StoredVector, size) == offsetof(detail::StoredPool, slots));
  return offsetof(detail::StoredVector, size);
}

/// An actor's struct before and after a step, each at its offset in an image.
struct StructImages {
  std::span<const std::byte> before;
  std::span<const std::byte> after;
};

/// Adds the changes of `value`, which is a part of the actor's struct. Returns false if a container has changed.
bool add_plain_changes(const StructImages& images, const StateView& value, const std::string& path,
                       std::vector<FieldChange>& changes) {
  using Reader = detail::StateReader;
  if (value.type().is_hosted()) return true;
  if (std::memcmp(&images.before[value.offset()], &images.after[value.offset()], value.type().bytes) == 0) return true;
  const StateType& type = detail::stored_type(value.descriptor(), value.type());
  if (Reader::kind_of(type) == Reader::Kind::structure)
    return std::ranges::all_of(value.entries(), [&](const StateEntry& field) {
      return add_plain_changes(images, field.value, field.path(path), changes);
    });
  if (Reader::kind_of(type) != Reader::Kind::number && !type.is_fixed_string()) return false;
  changes.push_back({path, FieldValue::of(Reader::in_image(value, images.before)), FieldValue::of(value)});
  return true;
}

}  // namespace

TouchedDiff::Blocks TouchedDiff::subtract(Blocks& from, Blocks& other) {
  if (from.empty() || other.empty()) return from;
  sort_unique(from);
  sort_unique(other);
  Blocks result;
  std::ranges::set_difference(from, other, std::back_inserter(result));
  return result;
}

void TouchedDiff::collect_blocks(const StateView& value, Blocks& blocks) {
  detail::StateWalk walk{.blocks = &blocks};
  Reader(value, walk).for_each([&](const StateEntry& entry) {
    if (entry.key) collect_blocks(*entry.key, blocks);
    collect_blocks(entry.value, blocks);
    return true;
  });
}

void TouchedDiff::compare(const std::optional<StateView>& left, const std::optional<StateView>& right) {
  if (!left && !right) return;
  const StateView& either = left ? *left : *right;
  if (either.type().is_hosted()) return;  // See HostedTracker.
  if (left && right) return compare_values(*left, *right);
  // If the whole actor was added or removed, report each field.
  if ((path_.empty() && trail_.empty()) || !either.descriptor().hosted_parts(either.type()).empty())
    return left ? merge(left->entries(), {}) : merge({}, right->entries());
  left ? collect_blocks(*left, left_blocks_) : collect_blocks(*right, right_blocks_);
  report_difference(left, right);
}

void TouchedDiff::compare_values(const StateView& left, const StateView& right) {
  if (left.offset() == right.offset() && touched_.within(left.offset(), left.type().bytes).empty()) return;
  detail::StateWalk left_walk{.blocks = &left_blocks_};
  detail::StateWalk right_walk{.blocks = &right_blocks_};
  const Reader before(left, left_walk);
  const Reader after(right, right_walk);
  if (before.is_scalar()) {
    if (before.bytes() != after.bytes()) report_difference(left, right);
  } else if (before.is_map()) {
    compare_maps(left, right);
  } else if (before.kind() == Reader::Kind::stream) {
    compare_streams(before, after);
  } else if (before.kind() == Reader::Kind::structure || before.kind() == Reader::Kind::optional) {
    for (std::uint64_t i = 0; i < std::max(before.size(), after.size()); ++i)
      compare_entries(before.at(i), after.at(i));
  } else {
    compare_slots(before, after);
  }
}

void TouchedDiff::compare_entries(const std::optional<StateEntry>& left, const std::optional<StateEntry>& right) {
  if (!left && !right) return;
  if (left && right && left->generation != right->generation) {
    compare_entries(left, std::nullopt);
    return compare_entries(std::nullopt, right);
  }
  if (left && left->key) collect_blocks(*left->key, left_blocks_);
  if (right && right->key) collect_blocks(*right->key, right_blocks_);
  trail_.push_back(right ? &*right : &*left);
  compare(left.transform([](const StateEntry& entry) { return entry.value; }),
          right.transform([](const StateEntry& entry) { return entry.value; }));
  trail_.pop_back();
}

/// Compares arrays, vectors, rings or pools. Ring elements are matched by their absolute position, not by index, so
/// pop_front() yields one change instead of one for each element.
void TouchedDiff::compare_slots(const Reader& left, const Reader& right) {
  const auto length = [](const Reader& reader) {
    return static_cast<std::int64_t>(reader.kind() == Reader::Kind::pool ? reader.slots() : reader.size());
  };
  // `shift` is how far the front of a Ring has moved: element i of `right` was element i + shift of `left`. All indexes
  // below are counted as in `left`.
  const std::int64_t shift = static_cast<std::int32_t>(right.front() - left.front());
  const std::int64_t left_end = length(left);
  const std::int64_t right_end = length(right) + shift;
  std::vector<std::int64_t> indexes;
  const auto add = [&](std::int64_t begin, std::int64_t end) {
    for (; begin < end; ++begin) indexes.push_back(begin);
  };
  const std::int64_t common_begin = std::max<std::int64_t>(0, shift);
  const std::int64_t common_end = std::min(left_end, right_end);
  if (left.storage() == right.storage() && common_begin < common_end) {
    add(std::min<std::int64_t>(0, shift), common_begin);
    add(common_end, std::max(left_end, right_end));
    for (const std::uint64_t index : left.touched_indexes(touched_))
      indexes.push_back(static_cast<std::int64_t>(index));
  } else {
    add(0, left_end);
    add(shift, right_end);
  }
  sort_unique(indexes);
  for (const std::int64_t index : indexes)
    compare_entries(left.at(static_cast<std::uint64_t>(index)), right.at(static_cast<std::uint64_t>(index - shift)));
}

/// Reports the events that the actor published, and those that it removed from a HeldStream by calling release().
/// Does not report old events that a full Stream dropped automatically.
void TouchedDiff::compare_streams(const Reader& left, const Reader& right) {
  const detail::StoredStream before = left.stream();
  const detail::StoredStream after = right.stream();
  if (left.type().kind.starts_with("held"))
    for (std::uint64_t number = before.dropped; number < std::min(after.dropped, before.last);)
      compare_entries(left.at(++number), std::nullopt);
  for (std::uint64_t number = std::max(before.last, after.dropped); number < after.last;)
    compare_entries(std::nullopt, right.at(++number));
}

void TouchedDiff::compare_maps(const StateView& left, const StateView& right) {
  detail::StateWalk left_walk{.blocks = &left_blocks_, .touched = &touched_};
  detail::StateWalk right_walk{.blocks = &right_blocks_, .touched = &touched_};
  const Reader before(left, left_walk);
  const Reader after(right, right_walk);
  if (before.kind() == Reader::Kind::map || before.storage() == after.storage()) {
    std::vector<StateEntry> lefts = before.touched_entries();
    std::vector<StateEntry> rights = after.touched_entries();
    // touched_entries() follows only the pointers that the handler may have written. If it skipped the same pointers in
    // both maps, the entries behind them are unchanged, so comparing the visited entries is enough.
    if (left_walk.skipped_refs == right_walk.skipped_refs) return merge(std::move(lefts), std::move(rights));
  }
  left_walk = {.blocks = &left_blocks_};
  right_walk = {.blocks = &right_blocks_};
  merge(before.entries(0, StateView::all), after.entries(0, StateView::all));
}

void TouchedDiff::merge(std::vector<StateEntry> lefts, std::vector<StateEntry> rights) {
  if (!std::ranges::is_sorted(lefts, Reader::precedes)) std::ranges::sort(lefts, Reader::precedes);
  if (!std::ranges::is_sorted(rights, Reader::precedes)) std::ranges::sort(rights, Reader::precedes);
  auto left = lefts.begin();
  auto right = rights.begin();
  while (left != lefts.end() || right != rights.end()) {
    if (right == rights.end() || (left != lefts.end() && Reader::precedes(*left, *right))) {
      compare_entries(*left++, std::nullopt);
    } else if (left == lefts.end() || Reader::precedes(*right, *left)) {
      compare_entries(std::nullopt, *right++);
    } else {
      compare_entries(*left++, *right++);
    }
  }
}

void TouchedDiff::report_difference(const std::optional<StateView>& left, const std::optional<StateView>& right) const {
  if (!report_) return;
  std::string path = path_;
  for (const StateEntry* entry : trail_) path = entry->path(path);
  report_({std::move(path), left, right});
}

bool ChangeTracker::may_have_changed(const WrittenImage& image) const {
  if (!value_) return false;
  if (std::memcmp(&copy_[value_->offset()], &image.bytes[value_->offset()], value_->type().bytes) != 0) return true;
  // The value's own bytes are unchanged, but a container in it may have changed its elements, which are stored in
  // separate arena blocks. A value smaller than unit_bytes cannot hold a container. For a larger value, check whether
  // any write starts in one of its blocks.
  if (value_->type().bytes < unit_bytes) return false;
  return std::ranges::any_of(image.writes, [this](const WrittenRange& range) {
    return range.offset / unit_bytes < refs_.size() && refs_[range.offset / unit_bytes] != 0;
  });
}

std::vector<FieldChange> ChangeTracker::update(const std::optional<StateView>& value, const WrittenImage& image,
                                               std::vector<WrittenRange>* places) {
  std::vector<FieldChange> changes;
  const std::string fault = apply(value, image, [&](const StateDifference& difference) {
    changes.push_back(
        {difference.path, difference.left.transform(FieldValue::of), difference.right.transform(FieldValue::of)});
    const StateView& changed = difference.right ? *difference.right : *difference.left;
    if (places != nullptr) places->push_back({changed.offset(), changed.type().bytes});
  });
  if (!fault.empty()) changes = {{path_, std::nullopt, FieldValue{"(" + fault + ")", "null"}}};
  return changes;
}

void ChangeTracker::follow_before_step(const StateDescriptor& descriptor, const Arena& arena) {
  copy_.reserve(arena.header().high_water_bytes);
  copy_.assign(arena.image().begin(), arena.image().end());
  const UndoLog& undo_log = arena.undo_log();
  std::ranges::copy(undo_log.root(), &copy_[sizeof(ArenaHeader)]);
  undo_log.for_each([&](const UndoLog::Entry& entry) {
    if (entry.is_zeros()) {
      std::memset(&copy_[entry.offset()], 0, entry.bytes());
    } else {
      std::memcpy(&copy_[entry.offset()], entry.old(), entry.bytes());
    }
  });
  follow(StateView(descriptor, copy_), {copy_});
}

/// Reports the changes and updates the copy. If the image is corrupt, resets the tracker and returns the reason.
std::string ChangeTracker::apply(const std::optional<StateView>& value, const WrittenImage& image,
                                 const TouchedDiff::Report& report) {
  if (!value_ && !value) return {};
  copy_.resize(std::max(copy_.size(), image.bytes.size()));
  refs_.resize(copy_.size() / unit_bytes);
  is_touched_.resize(refs_.size());
  if (value_) value_ = detail::StateReader::in_image(*value_, copy_);
  const detail::TouchedUnits touched = value_ && value ? find_touched(image) : detail::TouchedUnits{};
  TouchedDiff difference(touched, path_, report);
  try {
    difference.compare(value_, value);
  } catch (const StateError& error) {
    *this = ChangeTracker(path_);
    return error.what();
  }
  for (const detail::StateBlock& block : difference.removed_blocks()) set_ref(block, 0);
  for (const detail::StateBlock& block : difference.added_blocks()) {
    set_ref(block, block.ref_at);
    copy(image, block.offset, block.bytes);
  }
  for (const std::uint64_t unit : touched.units) copy(image, unit * unit_bytes, unit_bytes);
  if (value) copy(image, value->offset(), inline_bytes(*value));
  value_ = value;
  return {};
}

/// Lets a comparison of the old and new state skip unchanged data. Returns the 16-byte pieces of the actor's memory
/// that may have changed, plus those that hold pointers leading to them. Other pointers need not be followed.
detail::TouchedUnits ChangeTracker::find_touched(const WrittenImage& image) {
  detail::TouchedUnits touched;
  const auto add = [&](std::uint64_t offset, std::uint64_t bytes, bool only_if_changed) {
    for (std::uint64_t at = offset / unit_bytes * unit_bytes; at < offset + bytes; at += unit_bytes) {
      if (only_if_changed && std::memcmp(&copy_[at], &image.bytes[at], unit_bytes) == 0) continue;
      for (std::uint64_t unit = at / unit_bytes; unit != 0 && !is_touched_[unit]; unit = refs_[unit]) {
        is_touched_[unit] = true;
        touched.units.push_back(unit);
      }
    }
  };
  // Always compare the tracked value's own bytes. They may be in the actor struct, and `image.writes` does not list
  // writes to that struct.
  add(value_->offset(), value_->type().bytes, true);
  for (const WrittenRange& range : image.writes)
    add(range.offset, range.bytes, range.event != WriteEvent::release && refs_[range.offset / unit_bytes] != 0);
  for (const std::uint64_t unit : touched.units) is_touched_[unit] = false;
  std::ranges::sort(touched.units);
  return touched;
}

void ChangeTracker::set_ref(const detail::StateBlock& block, std::uint64_t ref_at) {
  const std::uint64_t bytes = std::min(block.bytes, copy_.size() - block.offset);
  std::fill_n(&refs_[block.offset / unit_bytes], bytes / unit_bytes, static_cast<std::uint32_t>(ref_at / unit_bytes));
}

void ChangeTracker::copy(const WrittenImage& image, std::uint64_t offset, std::uint64_t bytes) {
  if (image.bytes.data() == copy_.data()) return;
  std::memcpy(&copy_[offset], &image.bytes[offset], std::min(bytes, image.bytes.size() - offset));
}

std::optional<std::vector<FieldChange>> plain_field_changes(const StateDescriptor& descriptor, const Arena& arena) try {
  const std::span<const std::byte> image = arena.image();
  const UndoLog& undo_log = arena.undo_log();
  bool has_changed_blocks = false;
  undo_log.for_each([&](const UndoLog::Entry& entry) {
    has_changed_blocks |= entry.is_zeros() || std::memcmp(&image[entry.offset()], entry.old(), entry.bytes()) != 0;
  });
  if (has_changed_blocks) return std::nullopt;
  std::vector<std::byte> before(sizeof(ArenaHeader) + undo_log.root().size());
  std::ranges::copy(undo_log.root(), &before[sizeof(ArenaHeader)]);
  std::vector<FieldChange> changes;
  if (!add_plain_changes({before, image}, {descriptor, image}, "", changes)) return std::nullopt;
  return changes;
} catch (const StateError&) {
  return std::nullopt;  // A ChangeTracker describes the corruption.
}

std::optional<StateView> ValueLocator::find(std::span<const std::byte> image) {
  conditions_.clear();
  blocks_.clear();
  missing_.reset();
  has_actor_ = !image.empty();
  if (!has_actor_) return std::nullopt;
  StateView view(descriptor_, image);
  for (const PathStep& step : steps_) {
    const std::optional<StateEntry> entry = take_step(view, step, image);
    if (!entry) return std::nullopt;
    view = entry->value;
  }
  return view;
}

std::optional<StateEntry> ValueLocator::take_step(const StateView& view, const PathStep& step,
                                                  std::span<const std::byte> image) {
  using Kind = detail::StateReader::Kind;
  detail::StateWalk walk;
  const detail::StateReader reader(view, walk);
  const auto entry = reader.is_map() ? reader.find(step.key) : reader.at(step.index);
  const auto require_unchanged = [&](std::uint64_t offset) {
    conditions_.push_back({offset, word_at(image, offset), word_at(image, offset)});
  };
  if (reader.kind() == Kind::structure || reader.kind() == Kind::array) return entry;
  if (reader.kind() == Kind::optional) {
    conditions_.push_back(
        {view.offset() + descriptor_.type(view.type().parts[0]).bytes, reader.size(), reader.size(), true});
    return entry;
  }
  if (reader.is_map()) {
    watch_entry(view.type(), step.key, entry);
  } else if (reader.kind() == Kind::stream) {
    require_unchanged(view.offset() + offsetof(detail::StoredStream, dropped));
    require_unchanged(view.offset() + offsetof(detail::StoredStream, last));
  } else {
    const std::uint64_t length_at = view.offset() + length_field(reader.kind());
    const bool has_slot = step.index < word_at(image, length_at);
    conditions_.push_back(has_slot ? Condition{length_at, step.index + 1, UINT32_MAX}
                                   : Condition{length_at, 0, step.index});
    if (!has_slot) return entry;
    if (reader.kind() == Kind::ring) require_unchanged(view.offset() + offsetof(detail::StoredRing, head));
    // A pool slot starts with a generation counter, which changes if the slot is reused for another object.
    if (reader.kind() == Kind::pool) require_unchanged(reader.slot_offset(step.index));
  }
  require_unchanged(view.offset());  // Detect reallocation: a container's first word points to its storage.
  blocks_.push_back(reader.storage());
  return entry;
}

/// Prepares to notice when the map entry for `key` is removed or added. If the entry exists, remembers its memory
/// block, which is freed only when the entry is removed. Otherwise remembers the size of an entry, because inserting
/// one shows up as a write of exactly that size.
void ValueLocator::watch_entry(const StateType& map, std::string_view key, const std::optional<StateEntry>& entry) {
  if (entry) return blocks_.push_back(entry->key->offset());
  const StateType& key_type = descriptor_.type(map.parts[0]);
  const auto layout = detail::EntryLayout::of_map(map, key_type, descriptor_.type(map.parts[1]));
  missing_ = {key, key_type.is_string() && !key_type.is_fixed_string(), detail::is_packed(descriptor_, key_type),
              layout.bytes - layout.key_at};
}

bool ValueLocator::may_have_moved(const WrittenImage& image) const {
  if (!has_actor_ || image.bytes.empty()) return has_actor_ != !image.bytes.empty();
  for (const Condition& condition : conditions_) {
    const auto value = condition.is_byte ? std::to_integer<std::uint32_t>(image.bytes[condition.offset])
                                         : word_at(image.bytes, condition.offset);
    if (value < condition.low || value > condition.high) return true;
  }
  return std::ranges::any_of(image.writes, [&](const WrittenRange& range) {
    if (range.event != WriteEvent::release)
      return missing_ && range.bytes == missing_->bytes && has_missing_key(image.bytes, range.offset);
    return std::ranges::any_of(blocks_, [&](std::uint64_t offset) { return offset - range.offset < range.bytes; });
  });
}

/// Returns true if the bytes at `offset` equal `missing_->key`, the map key that the watched path needs but that was
/// absent. `offset` may point at unrelated data, so all reads are bounds-checked.
bool ValueLocator::has_missing_key(std::span<const std::byte> image, std::uint64_t offset) const {
  const std::string_view key = missing_->key;
  if (!missing_->is_string && !missing_->is_packed) return true;  // The caller then looks the key up.
  if (missing_->is_string) {
    if (word_at(image, offset) != key.size()) return false;
    offset += offsetof(detail::StoredString, data);
    if (key.size() > detail::StoredString::inline_bytes) offset = std::uint64_t{word_at(image, offset)} << 4U;
  }
  return offset + key.size() <= image.size() && std::memcmp(&image[offset], key.data(), key.size()) == 0;
}

}  // namespace lockstep
