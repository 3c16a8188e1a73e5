// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of the cases in this folder.

#include <lockstep/application.hpp>
