// SPDX-License-Identifier: Apache-2.0
// The templates that base/pch/include/cold_pch.hpp declares extern.
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

template class std::basic_string<char>;
template class std::vector<std::byte>;
template class std::vector<std::string>;
template class std::vector<std::uint64_t>;
