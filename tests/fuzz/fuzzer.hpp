// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstddef>
#include <cstdint>

/// Each fuzzer defines this function. fuzzer.cpp calls it, and limits its time and memory.
void fuzz(const std::uint8_t* bytes, std::size_t size);
