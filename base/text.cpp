// SPDX-License-Identifier: Apache-2.0
#include "base/text.hpp"

#include <iterator>

namespace lockstep {

void vappend_formatted(fmt::memory_buffer& text, fmt::string_view format, fmt::format_args args) {
  fmt::vformat_to(std::back_inserter(text), format, args);
}

std::size_t vformat_into(std::span<char> buffer, fmt::string_view format, fmt::format_args args) {
  return fmt::vformat_to_n(buffer.data(), buffer.size(), format, args).size;
}

}  // namespace lockstep
