// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SortedStrings is an ordered set of byte strings that takes little more memory than their bytes. The strings are
/// packed into pages, as in the leaves of a B+ tree, and a std::set orders the pages by their first strings.
///
/// No page is empty. A page exceeds max_page_bytes only if it has one string. Strings must not be empty, and compare as
/// unsigned bytes. Each operation takes O(log n) comparisons. Not thread-safe, even through const functions.

#include <cstddef>
#include <cstdint>
#include <set>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep {

class SortedStrings {
 public:
  SortedStrings() = default;
  SortedStrings(const SortedStrings&) = delete;
  SortedStrings& operator=(const SortedStrings&) = delete;

  /// Returns false if the set already has `text`.
  bool insert(std::string_view text);
  /// Adds a string that is greater than all others, without a search.
  void append(std::string_view text);
  /// Returns false if the set does not have `text`.
  bool erase(std::string_view text);
  /// Returns the first string at or after `from`, or an empty view. The result is valid until the set changes. A step
  /// from the previous result usually needs no search.
  [[nodiscard]] std::string_view next(std::string_view from, bool is_inclusive) const;

  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] std::size_t page_count() const { return pages_.size(); }

  static constexpr std::size_t max_page_bytes = 2048;

 private:
  /// The members are mutable because a std::set has const elements. No change alters the order of the pages.
  struct Page {
    mutable std::string bytes;                  ///< The strings, in order.
    mutable std::vector<std::uint16_t> starts;  ///< The offset of each string.

    [[nodiscard]] std::size_t count() const { return starts.size(); }
    [[nodiscard]] std::size_t start(std::size_t i) const { return i < count() ? starts[i] : bytes.size(); }
    [[nodiscard]] std::string_view at(std::size_t i) const { return {&bytes[starts[i]], start(i + 1) - starts[i]}; }
    [[nodiscard]] bool fits(std::string_view text) const { return bytes.size() + text.size() <= max_page_bytes; }
    void insert(std::size_t index, std::string_view text) const;
    void erase(std::size_t index) const;
    void move_tail(std::size_t first, const Page& to) const;
  };
  struct PageOrder {
    using is_transparent = void;
    bool operator()(const Page& a, const Page& b) const;
    bool operator()(std::string_view text, const Page& page) const;
  };
  using Pages = std::set<Page, PageOrder>;
  /// The place at which a string is, or would be. `index` may be the end of the page.
  struct Place {
    Pages::iterator page;
    std::size_t index = 0;
    bool is_found = false;
  };

  [[nodiscard]] Place find(std::string_view text) const;
  [[nodiscard]] Pages::node_type take_page();
  void add_page(Pages::iterator next, std::string_view text);
  void remove_page(Pages::iterator page);
  bool merge_into_previous(Pages::iterator page);

  Pages pages_;
  std::vector<Pages::node_type> spare_pages_;  // They save the allocations of a set whose size is steady.
  std::size_t size_ = 0;
  // The place of the previous result of next().
  mutable const Page* recent_page_ = nullptr;
  mutable std::size_t recent_index_ = 0;
};

}  // namespace lockstep
