// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of actor code.

#include "lockstep/actor.hpp"
#include "lockstep/run.hpp"
