// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/indexes/sorted_strings.hpp"

#include <algorithm>
#include <bit>
#include <cstring>
#include <iterator>
#include <span>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

/// Returns `a < b`. Most strings differ in their first words, for which a call of memcmp() would cost more.
[[gnu::always_inline]] inline bool has_lower_bytes(std::string_view a, std::string_view b) {
  for (std::size_t at = 0; at < 16 && at + 8 <= std::min(a.size(), b.size()); at += 8) {
    std::uint64_t left = 0;
    std::uint64_t right = 0;
    std::memcpy(&left, &a[at], sizeof left);
    std::memcpy(&right, &b[at], sizeof right);
    if (left != right) return std::byteswap(left) < std::byteswap(right);
  }
  return a < b;
}

}  // namespace

bool SortedStrings::PageOrder::operator()(const Page& a, const Page& b) const {
  return a.at(0) < b.at(0);
}

bool SortedStrings::PageOrder::operator()(std::string_view text, const Page& page) const {
  return has_lower_bytes(text, page.at(0));
}

void SortedStrings::Page::insert(std::size_t index, std::string_view text) const {
  const auto offset = static_cast<std::uint16_t>(start(index));
  bytes.insert(offset, text);
  for (std::uint16_t& later : std::span(starts).subspan(index)) later = static_cast<std::uint16_t>(later + text.size());
  starts.insert(starts.begin() + static_cast<std::ptrdiff_t>(index), offset);
}

void SortedStrings::Page::erase(std::size_t index) const {
  const std::size_t length = at(index).size();
  bytes.erase(starts[index], length);
  starts.erase(starts.begin() + static_cast<std::ptrdiff_t>(index));
  for (std::uint16_t& later : std::span(starts).subspan(index)) later = static_cast<std::uint16_t>(later - length);
}

/// Moves the strings from number `first` onwards to the end of `to`.
void SortedStrings::Page::move_tail(std::size_t first, const Page& to) const {
  const std::size_t kept_bytes = starts[first];
  for (const std::size_t offset : std::span(starts).subspan(first))
    to.starts.push_back(static_cast<std::uint16_t>(to.bytes.size() + offset - kept_bytes));
  to.bytes.append(bytes, kept_bytes);
  bytes.resize(kept_bytes);
  starts.resize(first);
}

/// In an empty set, the page of the result is the end.
[[gnu::flatten]] SortedStrings::Place SortedStrings::find(std::string_view text) const {
  auto page = pages_.upper_bound(text);
  if (page == pages_.begin()) return {page};
  --page;
  const auto is_before = [&](const std::uint16_t& start) {
    return has_lower_bytes(page->at(static_cast<std::size_t>(&start - page->starts.data())), text);
  };
  const auto index =
      static_cast<std::size_t>(std::ranges::partition_point(page->starts, is_before) - page->starts.begin());
  return {page, index, index < page->count() && page->at(index) == text};
}

SortedStrings::Pages::node_type SortedStrings::take_page() {
  if (spare_pages_.empty()) {
    Pages source;  // Only a set can make a node.
    source.emplace().first->bytes.reserve(max_page_bytes);
    return source.extract(source.begin());
  }
  Pages::node_type page = std::move(spare_pages_.back());
  spare_pages_.pop_back();
  return page;
}

/// Adds a page that holds only `text`, before the page `next`.
void SortedStrings::add_page(Pages::iterator next, std::string_view text) {
  Pages::node_type added = take_page();
  added.value().insert(0, text);
  pages_.insert(next, std::move(added));
}

/// Removes a page that has just become empty.
void SortedStrings::remove_page(Pages::iterator page) {
  constexpr std::size_t max_spare_pages = 16;
  recent_page_ = nullptr;
  Pages::node_type removed = pages_.extract(page);
  if (spare_pages_.size() < max_spare_pages && removed.value().bytes.capacity() < 2 * max_page_bytes)
    spare_pages_.push_back(std::move(removed));
}

bool SortedStrings::insert(std::string_view text) {
  auto [page, index, is_found] = find(text);
  if (is_found) return false;
  if (index != 0 && !page->fits(text)) {
    if (index != page->count()) {
      // Split the page. A long text may fit in neither half, so it goes between the two.
      Pages::node_type right = take_page();
      page->move_tail(text.size() > max_page_bytes / 2 ? index : page->count() / 2, right.value());
      pages_.insert(std::next(page), std::move(right));
      return insert(text);
    }
    // Leave the page full, so that ascending inserts waste no space.
    ++page;
    index = 0;
  }
  if (page != pages_.end() && page->fits(text)) {
    page->insert(index, text);
  } else {
    add_page(page, text);
  }
  ++size_;
  return true;
}

void SortedStrings::append(std::string_view text) {
  const Page* const last = pages_.empty() ? nullptr : &*pages_.rbegin();
  LOCKSTEP_ASSERT(last == nullptr || last->at(last->count() - 1) < text, "strings must be appended in order");
  if (last != nullptr && last->fits(text)) {
    last->starts.push_back(static_cast<std::uint16_t>(last->bytes.size()));
    last->bytes += text;
  } else {
    add_page(pages_.end(), text);
  }
  ++size_;
}

/// Returns false, without a change, unless both pages exist and leave room to spare in one.
bool SortedStrings::merge_into_previous(Pages::iterator page) {
  if (page == pages_.begin() || page == pages_.end()) return false;
  const Page& previous = *std::prev(page);
  if (previous.bytes.size() + page->bytes.size() > max_page_bytes / 4 * 3) return false;
  page->move_tail(0, previous);
  remove_page(page);
  return true;
}

bool SortedStrings::erase(std::string_view text) {
  const auto [page, index, is_found] = find(text);
  if (!is_found) return false;
  page->erase(index);
  --size_;
  if (page->count() == 0) {
    remove_page(page);
  } else if (page->bytes.size() < max_page_bytes / 4 && !merge_into_previous(page)) {
    merge_into_previous(std::next(page));
  }
  return true;
}

[[gnu::no_stack_protector]] std::string_view SortedStrings::next(std::string_view from, bool is_inclusive) const {
  // The place may be out of date, so check that it holds `from`.
  if (!is_inclusive && recent_page_ != nullptr && recent_index_ + 1 < recent_page_->count() &&
      recent_page_->at(recent_index_) == from) {
    ++recent_index_;
    return recent_page_->at(recent_index_);
  }
  if (pages_.empty()) return {};
  auto [page, index, is_found] = find(from);
  if (is_found && !is_inclusive) ++index;
  if (index == page->count()) {
    ++page;
    index = 0;
  }
  if (page == pages_.end()) return {};
  recent_page_ = &*page;
  recent_index_ = index;
  return page->at(index);
}

}  // namespace lockstep
