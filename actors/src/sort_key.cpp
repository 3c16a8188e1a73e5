// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/sort_key.hpp"

#include <iterator>
#include <span>

namespace lockstep::detail {

void SortKey::reserve(std::size_t bytes) {
  if (heap_.empty()) heap_.assign(std::begin(inline_), std::end(inline_));
  if (heap_.size() < bytes) heap_.resize(bytes);
}

void SortKey::append_text(std::string_view text, bool is_descending) {
  const std::size_t begin = size_;
  for (std::size_t at = text.find('\0'); at != std::string_view::npos; at = text.find('\0')) {
    append_bytes(text.substr(0, at + 1));
    *extend(1) = '\xFF';
    text.remove_prefix(at + 1);
  }
  append_bytes(text);
  std::memset(extend(2), 0, 2);
  if (!is_descending) return;
  for (char& byte : std::span(data() + begin, size_ - begin)) byte = static_cast<char>(~byte);
}

void SortKey::append_actor(const Address& actor) {
  if (actor.string_key.empty()) return append_number(actor.key);
  const std::string_view key = actor.string_key.view();
  append_bytes(key);
  *extend(1) = '\0';
  *extend(1) = static_cast<char>(key.size());
}

}  // namespace lockstep::detail
