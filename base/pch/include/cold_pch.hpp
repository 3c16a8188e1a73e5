// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of the cold code, and part of that of the unit tests.

#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>

#include "pch.hpp"

// Nearly every unit of a unity build includes these headers, which take five seconds to compile. Other builds leave
// them out, so that editing one of them does not recompile every source.
#ifdef LOCKSTEP_UNITY_BUILD
#include "lockstep/actor.hpp"
#include "replay/core/replayer.hpp"
#endif
