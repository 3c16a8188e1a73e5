// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/enumerators.hpp"

#include <vector>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/fields.hpp"

namespace lockstep::detail {

// g++ prints `[with auto ...Values = {Side::buy, (Side)1}]`, and clang prints `[Values = <Side::buy, (Side)1>]`.
Enumerators parse_enumerators(std::string_view printed, const EnumCandidates& candidates) {
  printed.remove_suffix(2);
  std::vector<std::string_view> words;  // The word before each comma, and the last word.
  for (std::size_t start = 0, at = 0; at <= printed.size(); ++at) {
    if (at == printed.size() || printed[at] == ',') words.push_back(printed.substr(start, at - start));
    if (at < printed.size() && !is_identifier_char(printed[at])) start = at + 1;
  }
  // The enum's scope may contain commas. Each value repeats that scope.
  const auto count = static_cast<std::size_t>(candidates.size());
  LOCKSTEP_ASSERT(words.size() % count == 0, "the compiler must print each value of an enum with the same scope");
  Enumerators found;
  for (std::size_t i = 0; i < count; ++i) {
    const std::string_view word = words[(i + 1) * (words.size() / count) - 1];
    if (word.empty() || (word[0] >= '0' && word[0] <= '9') || word == "true" || word == "false") continue;
    found.emplace(word, candidates.at(static_cast<std::int64_t>(i)));
  }
  return found;
}

}  // namespace lockstep::detail
