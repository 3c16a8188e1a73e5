// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the parts in which two sequences differ, so that an insertion does not make all later elements differ. After
/// each mismatch, the search continues at the nearest equal pair. It takes linear time, and is not always minimal.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <unordered_map>
#include <vector>

namespace lockstep::detail {

/// `removed` elements from index `left` of one sequence take the place of `added` elements from `right` of the other.
struct Hunk {
  std::size_t left = 0, right = 0, removed = 0, added = 0;
};

/// Returns the shortest hunk at the start of two sequences that an equal pair or their ends follow.
inline Hunk first_hunk(std::span<const std::uint64_t> left, std::span<const std::uint64_t> right) {
  std::unordered_map<std::uint64_t, std::size_t> in_left;
  std::unordered_map<std::uint64_t, std::size_t> in_right;
  for (std::size_t i = 0; i < std::max(left.size(), right.size()); ++i) {
    if (i < left.size()) in_left.try_emplace(left[i], i);
    if (i < right.size()) in_right.try_emplace(right[i], i);
    if (i < left.size() && in_right.contains(left[i])) return {.removed = i, .added = in_right[left[i]]};
    if (i < right.size() && in_left.contains(right[i])) return {.removed = in_left[right[i]], .added = i};
  }
  return {.removed = left.size(), .added = right.size()};
}

/// Returns the hunks in ascending order. The arguments hold a hash of each element.
inline std::vector<Hunk> align_sequences(std::span<const std::uint64_t> left, std::span<const std::uint64_t> right) {
  while (!left.empty() && !right.empty() && left.back() == right.back()) {
    left = left.first(left.size() - 1);
    right = right.first(right.size() - 1);
  }
  std::vector<Hunk> hunks;
  std::size_t edits = 0;
  for (std::size_t i = 0, j = 0; i < left.size() || j < right.size();) {
    Hunk step{.removed = 1, .added = 1};
    if (i == left.size() || j == right.size() || left[i] != right[j]) {
      step = first_hunk(left.subspan(i), right.subspan(j));
      hunks.push_back({i, j, step.removed, step.added});
      edits += std::max(step.removed, step.added);
    }
    i += step.removed;
    j += step.added;
  }
  if (left.size() != right.size()) return hunks;
  // Repeated values can suggest a shift where elements have only changed in place.
  std::vector<Hunk> in_place;
  for (std::size_t i = 0; i < left.size() && in_place.size() <= edits; ++i)
    if (left[i] != right[i]) in_place.push_back({i, i, 1, 1});
  return in_place.size() <= edits ? in_place : hunks;
}

}  // namespace lockstep::detail
