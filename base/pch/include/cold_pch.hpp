// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of the cold code.

#include <filesystem>
#include <fstream>

#include "pch.hpp"

// base/instantiations.cpp compiles these once. Hot code does not see them, because they would change its inlining.
extern template class std::basic_string<char>;
extern template class std::vector<std::byte>;
extern template class std::vector<std::string>;
extern template class std::vector<std::uint64_t>;

// Only unity builds have headers of lockstep here, so that editing one does not recompile every source of other builds.
#ifdef LOCKSTEP_UNITY_BUILD
#include "lockstep/actor.hpp"
#endif
