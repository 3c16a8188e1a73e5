// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The evidence of a divergence has no writes inside a hosted object. This step of bisect() finds the differing values
/// in the objects that the members have kept (runtime/storage/kept_objects.hpp), and their source lines with blame().

#include "replay/debugger/bisect.hpp"

namespace lockstep {

/// Adds to the differences of `found`, or else notes why it cannot. Does nothing if its actor has no hosted object.
void explain_hosted_objects(const Application& application, const DataDirectory& directory, Bisection& found);

}  // namespace lockstep
