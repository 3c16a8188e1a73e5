// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of the unit tests.

#include <doctest/doctest.h>

#include <filesystem>
#include <fstream>

#include "pch.hpp"
