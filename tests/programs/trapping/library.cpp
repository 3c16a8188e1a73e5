// SPDX-License-Identifier: Apache-2.0
#include <stdexcept>

extern "C" void throw_in_library() {
  throw std::runtime_error("from a library");  // line: library
}
