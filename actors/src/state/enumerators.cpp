// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/enumerators.hpp"

#include <vector>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/fields.hpp"

namespace lockstep::detail {
namespace {

/// Returns the last word of each item in a comma-separated list. A comma inside brackets, as in `Table<A, B>::value`,
/// does not end an item.
std::vector<std::string_view> last_words(std::string_view list) {
  std::vector<std::string_view> words;
  std::size_t start = 0;
  int depth = 0;
  for (std::size_t at = 0; at < list.size(); ++at) {
    if (is_identifier_char(list[at])) continue;
    const std::string_view word = list.substr(start, at - start);
    if (word == "operator") at = list.find_first_not_of("<=>-,", at);
    if (list[at] == '\'' && at + 2 < list.size() && list[at + 2] == '\'') at += 2;
    if (list[at] == '(' || list[at] == '<') ++depth;
    if (list[at] == ')' || list[at] == '>') --depth;
    if (list[at] == ',' && depth == 0) words.push_back(word);
    start = at + 1;
  }
  words.push_back(list.substr(start));
  return words;
}

}  // namespace

// g++ prints `[with auto ...Values = {Side::buy, (Side)1}]`, and clang prints `[Values = <Side::buy, (Side)1>]`.
Enumerators parse_enumerators(std::string_view printed, const EnumCandidates& candidates) {
  constexpr std::string_view label = "Values = ";
  printed.remove_prefix(printed.find(label) + label.size() + 1);
  printed.remove_suffix(2);
  const std::vector<std::string_view> words = last_words(printed);
  LOCKSTEP_ASSERT(std::ssize(words) == candidates.size(), "the compiler must print one item for each enum value");
  Enumerators found;
  for (std::size_t i = 0; i < words.size(); ++i) {
    const std::string_view word = words[i];
    if (word.empty() || (word[0] >= '0' && word[0] <= '9') || word == "true" || word == "false") continue;
    found.emplace(word, candidates.at(static_cast<std::int64_t>(i)));
  }
  return found;
}

}  // namespace lockstep::detail
