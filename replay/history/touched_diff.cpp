// SPDX-License-Identifier: Apache-2.0
#include "replay/history/touched_diff.hpp"

#include <algorithm>
#include <iterator>

namespace lockstep {
namespace {

template <class T>
void sort_unique(std::vector<T>& values) {
  std::ranges::sort(values);
  values.erase(std::ranges::unique(values).begin(), values.end());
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
  if (left && right) return compare_values(*left, *right);
  if (!left && !right) return;
  if (path_.empty() && trail_.empty())  // The whole actor was added or removed, so report each field.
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
    if (left_walk.skipped_links == right_walk.skipped_links) return merge(std::move(lefts), std::move(rights));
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

}  // namespace lockstep
