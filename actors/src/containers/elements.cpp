// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/elements.hpp"

#include "base/text.hpp"

namespace lockstep::detail {

void trap_index(const char* container, std::size_t index, std::size_t size) {
  static constinit thread_local char text[96] = {};
  // If this handler has already trapped, that trap's message may point to `text`, so do not overwrite the buffer.
  if (pending_trap() != TrapKind::none) trap(TrapKind::misuse, "index is out of range");
  format_c_string(text, "{} index {} is out of range for size {}", container, index, size);
  trap(TrapKind::misuse, text);
}

}  // namespace lockstep::detail
