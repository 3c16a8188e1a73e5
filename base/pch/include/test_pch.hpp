// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of the unit tests.

#include <doctest/doctest.h>

#include "cold_pch.hpp"
