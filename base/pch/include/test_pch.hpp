// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of the unit tests.

#include <doctest/doctest.h>

#include "json_pch.hpp"
