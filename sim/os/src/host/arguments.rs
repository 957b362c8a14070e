//! Arguments of system calls: numbers, and the memory that they point to.

use std::ffi::CStr;

/// A structure of the kernel's interface.
///
/// # Safety
/// Any bytes must be a valid value.
pub unsafe trait Plain: Copy {
    fn zeroed() -> Self {
        // SAFETY: the trait requires it.
        unsafe { std::mem::zeroed() }
    }
}

macro_rules! plain {
    ($($name:ty),*) => {
        // SAFETY: all fields are integers or raw pointers.
        $(unsafe impl Plain for $name {})*
    };
}

plain!(u8, i32, u32, u64, usize, [i32; 2], [usize; 2], [usize; 4]);
plain!(libc::timespec, libc::epoll_event, libc::sockaddr_in, libc::rlimit);
plain!(libc::stat, libc::statx, libc::statfs, libc::sysinfo);

/// An argument of the system call that the running thread makes.
///
/// As the kernel does, the simulation takes the meaning of each argument from the number of the
/// call. Unlike the kernel, it does not check addresses: the code that makes a call has promised, in
/// an unsafe block, that they are valid until the call returns. So the functions that access memory
/// are sound only for the arguments that the call's manual page describes as such pointers.
#[derive(Clone, Copy)]
pub struct Argument(usize);

impl Argument {
    pub const WORKING_DIRECTORY: Self = Self(libc::AT_FDCWD as usize);

    /// # Safety
    /// The value must be valid at its place in the call.
    pub(super) unsafe fn new(value: usize) -> Self {
        Self(value)
    }

    pub fn size(self) -> usize {
        self.0
    }

    /// The upper half of the register of an `int` is undefined.
    pub fn int(self) -> i32 {
        self.0 as i32
    }

    /// An `unsigned int`, or a file descriptor.
    pub fn unsigned(self) -> usize {
        self.0 as u32 as usize
    }

    pub fn text(&self) -> std::borrow::Cow<'_, str> {
        // SAFETY: see the type.
        unsafe { CStr::from_ptr(self.0 as *const libc::c_char) }.to_string_lossy()
    }

    /// Returns the value at this address, or `None` for a null pointer.
    pub fn read<T: Plain>(self) -> Option<T> {
        // SAFETY: see the type.
        (self.0 != 0).then(|| unsafe { (self.0 as *const T).read_unaligned() })
    }

    /// Writes a value to this address, unless it is a null pointer.
    pub fn write<T: Plain>(self, value: T) {
        if self.0 != 0 {
            // SAFETY: see the type.
            unsafe { (self.0 as *mut T).write_unaligned(value) };
        }
    }

    pub fn slice<T: Plain>(&self, count: usize) -> &[T] {
        // SAFETY: see the type.
        if count == 0 { &[] } else { unsafe { std::slice::from_raw_parts(self.0 as _, count) } }
    }

    pub fn slice_mut<T: Plain>(&mut self, count: usize) -> &mut [T] {
        if count == 0 {
            return &mut [];
        }
        // SAFETY: see the type.
        unsafe { std::slice::from_raw_parts_mut(self.0 as _, count) }
    }

    /// Returns the address and length of each buffer in an array of `iovec`.
    pub fn buffers(&self, count: usize) -> impl Iterator<Item = (Self, usize)> {
        self.slice::<[usize; 2]>(count).iter().map(|[address, length]| (Self(*address), *length))
    }
}
