// SPDX-License-Identifier: Apache-2.0
#include "replay/trace/value_locator.hpp"

#include <algorithm>
#include <cstring>

#include "base/aligned_buffer.hpp"
#include "lockstep/detail/stored_containers.hpp"

namespace lockstep {
namespace {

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

}  // namespace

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
  const StateType& value_type = descriptor_.type(map.parts[1]);
  missing_ = {key, detail::StateReader::kind_of(key_type) == detail::StateReader::Kind::string,
              round_up(round_up(key_type.bytes, value_type.alignment) + value_type.bytes, key_type.alignment)};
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
  if (missing_->is_string) {
    if (word_at(image, offset) != key.size()) return false;
    offset += offsetof(detail::StoredString, data);
    if (key.size() > detail::StoredString::inline_bytes) offset = std::uint64_t{word_at(image, offset)} << 4U;
  }
  return offset + key.size() <= image.size() && std::memcmp(&image[offset], key.data(), key.size()) == 0;
}

}  // namespace lockstep
