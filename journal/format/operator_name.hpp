// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The name of the operator who has ordered an action. A record stores it in place of its RecordPrefix, which an
/// operator's record does not otherwise need. It only informs people: no state depends on it. All functions are pure.

#include <algorithm>
#include <array>
#include <bit>
#include <optional>
#include <string>
#include <string_view>

#include "journal/format/record.hpp"

namespace lockstep {

struct OperatorName {
  static constexpr const char* rule = "1 to 16 letters, digits or characters of ._@-, and start with a letter";

  std::array<char, sizeof(RecordPrefix)> bytes = {};  ///< Padded with zeros. All zero if no operator is known.

  /// Returns nullopt unless `text` follows the rule.
  [[nodiscard]] static constexpr std::optional<OperatorName> parse(std::string_view text) {
    OperatorName name;
    if (text.empty() || text.size() > name.bytes.size() || !is_letter(text.front())) return std::nullopt;
    if (!std::ranges::all_of(text, is_allowed)) return std::nullopt;

    std::ranges::copy(text, name.bytes.begin());
    return name;
  }
  [[nodiscard]] static OperatorName from_prefix(const RecordPrefix& prefix) {
    return std::bit_cast<OperatorName>(prefix);
  }
  [[nodiscard]] RecordPrefix prefix() const { return std::bit_cast<RecordPrefix>(bytes); }

  [[nodiscard]] constexpr bool exists() const { return bytes[0] != '\0'; }
  /// Replaces each byte that a name cannot have, because a file or a peer may have supplied it.
  [[nodiscard]] std::string text() const {
    std::string name(bytes.begin(), std::ranges::find(bytes, '\0'));
    std::ranges::replace_if(name, [](char c) { return !is_allowed(c); }, '?');
    return name;
  }

  friend bool operator==(const OperatorName&, const OperatorName&) = default;

 private:
  static constexpr bool is_letter(char c) { return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z'); }
  static constexpr bool is_allowed(char c) {
    return is_letter(c) || (c >= '0' && c <= '9') || std::string_view("._@-").contains(c);
  }
};
static_assert(sizeof(OperatorName) == 16);

}  // namespace lockstep
