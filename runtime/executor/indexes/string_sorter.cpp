// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/indexes/string_sorter.hpp"

#include <algorithm>
#include <bit>
#include <cstdint>
#include <cstring>
#include <span>
#include <vector>

#include "lockstep/detail/prefetch_line.hpp"

namespace lockstep {
namespace {

struct SorterItem {
  const std::byte* record;
  std::uint64_t word = 0;  ///< Eight bytes of the text, padded with zeros.

  [[nodiscard]] std::string_view text() const {
    std::size_t length = 0;
    std::memcpy(&length, record, sizeof length);
    return {reinterpret_cast<const char*>(record + sizeof length), length};
  }
  void load_word(std::size_t offset) {
    const std::string_view whole = text();
    word = 0;
    if (offset < whole.size()) std::memcpy(&word, &whole[offset], std::min(sizeof word, whole.size() - offset));
    word = std::byteswap(word);
  }
};

void prefetch_later_text(std::span<const SorterItem> items, std::size_t index) {
  constexpr std::size_t lookahead = 8;
  if (index + lookahead < items.size()) prefetch_line(items[index + lookahead].record + sizeof(std::size_t));
}

/// Sorts items whose words before `offset` are equal.
void sort_by_words(std::span<SorterItem> items, std::size_t offset) {
  constexpr std::size_t max_offset = 64;  // Bounds the recursion.
  if (offset == max_offset) {
    std::ranges::sort(items, {}, &SorterItem::text);
    return;
  }
  for (std::size_t i = 0; i < items.size(); ++i) {
    prefetch_later_text(items, i);
    items[i].load_word(offset);
  }
  const auto is_before = [](const SorterItem& a, const SorterItem& b) { return a.word < b.word; };
  if (!std::ranges::is_sorted(items, is_before)) std::ranges::sort(items, is_before);
  for (std::size_t first = 0, end = 1; first < items.size(); ++end) {
    if (end < items.size() && items[end].word == items[first].word) continue;
    if (end - first > 1) sort_by_words(items.subspan(first, end - first), offset + sizeof(SorterItem::word));
    first = end;
  }
}

}  // namespace

void StringSorter::add(std::string_view text) {
  const std::size_t length = text.size();
  records_.reserve(used_bytes_ + sizeof length + length);
  std::byte* const record = records_.data() + used_bytes_;
  std::memcpy(record, &length, sizeof length);
  text.copy(reinterpret_cast<char*>(record + sizeof length), length);
  used_bytes_ += sizeof length + length;
  count_ += 1;
}

void StringSorter::drain(const std::function<void(std::string_view)>& visit) {
  std::vector<SorterItem> items;
  items.reserve(count_);
  for (std::size_t at = 0; at < used_bytes_; at += sizeof(std::size_t) + items.back().text().size())
    items.push_back({records_.data() + at});
  sort_by_words(items, 0);
  for (std::size_t i = 0; i < items.size(); ++i) {
    prefetch_later_text(items, i);
    visit(items[i].text());
  }
  *this = StringSorter();
}

}  // namespace lockstep
