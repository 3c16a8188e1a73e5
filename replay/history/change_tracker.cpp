// SPDX-License-Identifier: Apache-2.0
#include "replay/history/change_tracker.hpp"

#include <algorithm>
#include <cstring>

namespace lockstep {
namespace {

FieldValue field_value(const StateView& view) {
  constexpr std::uint64_t shown_elements = 8;
  return {view.text(shown_elements), view.json()};
}

/// Returns the size of a value, excluding the arena blocks that it points to. For a stream event, the size includes the
/// message.
std::uint64_t inline_bytes(const StateView& value) {
  detail::StateWalk walk;
  return value.type().kind.starts_with("event") ? detail::StateReader(value, walk).bytes().size() : value.type().bytes;
}

}  // namespace

bool ChangeTracker::may_have_changed(const WrittenImage& image) const {
  if (!value_) return false;
  if (std::memcmp(&copy_[value_->offset()], &image.bytes[value_->offset()], value_->type().bytes) != 0) return true;
  // The value's own bytes are unchanged, but a container in it may have changed its elements, which are stored in
  // separate arena blocks. A value smaller than unit_bytes cannot hold a container. For a larger value, check whether
  // any write starts in one of its blocks.
  if (value_->type().bytes < unit_bytes) return false;
  return std::ranges::any_of(image.writes, [this](const WrittenRange& range) {
    return range.offset / unit_bytes < links_.size() && links_[range.offset / unit_bytes] != 0;
  });
}

std::vector<FieldChange> ChangeTracker::update(const std::optional<StateView>& value, const WrittenImage& image) {
  std::vector<FieldChange> changes;
  const std::string fault = apply(value, image, [&](const StateDifference& difference) {
    changes.push_back(
        {difference.path, difference.left.transform(field_value), difference.right.transform(field_value)});
  });
  if (!fault.empty()) changes = {{path_, std::nullopt, FieldValue{"(" + fault + ")", "null"}}};
  return changes;
}

/// Reports the changes and updates the copy. If the image is corrupt, resets the tracker and returns the reason.
std::string ChangeTracker::apply(const std::optional<StateView>& value, const WrittenImage& image,
                                 const TouchedDiff::Report& report) {
  if (!value_ && !value) return {};
  copy_.resize(std::max(copy_.size(), image.bytes.size()));
  links_.resize(copy_.size() / unit_bytes);
  is_touched_.resize(links_.size());
  if (value_) value_ = detail::StateReader::in_image(*value_, copy_);
  const detail::TouchedUnits touched = value_ && value ? find_touched(image) : detail::TouchedUnits{};
  TouchedDiff difference(touched, path_, report);
  try {
    difference.compare(value_, value);
  } catch (const StateError& error) {
    *this = ChangeTracker(path_);
    return error.what();
  }
  for (const detail::StateBlock& block : difference.removed_blocks()) set_link(block, 0);
  for (const detail::StateBlock& block : difference.added_blocks()) {
    set_link(block, block.link_at);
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
      for (std::uint64_t unit = at / unit_bytes; unit != 0 && !is_touched_[unit]; unit = links_[unit]) {
        is_touched_[unit] = true;
        touched.units.push_back(unit);
      }
    }
  };
  // Always compare the tracked value's own bytes. They may be in the actor struct, and `image.writes` does not list
  // writes to that struct.
  add(value_->offset(), value_->type().bytes, true);
  for (const WrittenRange& range : image.writes)
    add(range.offset, range.bytes, range.event != WriteEvent::release && links_[range.offset / unit_bytes] != 0);
  for (const std::uint64_t unit : touched.units) is_touched_[unit] = false;
  std::ranges::sort(touched.units);
  return touched;
}

void ChangeTracker::set_link(const detail::StateBlock& block, std::uint64_t link_at) {
  const std::uint64_t bytes = std::min(block.bytes, copy_.size() - block.offset);
  std::fill_n(&links_[block.offset / unit_bytes], bytes / unit_bytes, static_cast<std::uint32_t>(link_at / unit_bytes));
}

void ChangeTracker::copy(const WrittenImage& image, std::uint64_t offset, std::uint64_t bytes) {
  std::memcpy(&copy_[offset], &image.bytes[offset], std::min(bytes, image.bytes.size() - offset));
}

}  // namespace lockstep
