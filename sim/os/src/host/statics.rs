//! Gives each process its own statics, as `exec` does.
//!
//! All statics of the program are in its sections `.data` and `.bss`. Those of the C library, and
//! so the heap, are not. Each process has a copy of the two sections, which begins as they were
//! before `main`.
//!
//! Most pages of the sections are never written, and need no copying. They are write-protected, and
//! the first write to each raises a signal that marks it.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicPtr};

use crate::ids::ProcessId;

const PAGE: usize = 4096;

type Page = [u8; PAGE];

unsafe extern "C" {
    /// The linker defines these around the two sections.
    static mut __data_start: u8;
    static mut _end: u8;
}

#[derive(Default)]
struct Sections {
    before_main: Vec<Page>,
    /// For each page, true once any process has written to it.
    is_written: Vec<AtomicBool>,
}

/// It is set before the first copy is made, so it is the same in all copies.
static SECTIONS: AtomicPtr<Sections> = AtomicPtr::new(std::ptr::null_mut());

/// Later, some statics point to the heap, and two processes would share what they point to.
#[used]
#[unsafe(link_section = ".init_array")]
static SAVE_BEFORE_MAIN: extern "C" fn() = {
    extern "C" fn save() {
        let sections: &mut Sections = Box::leak(Box::default());
        SECTIONS.store(sections, Relaxed);
        // SAFETY: the program has one thread before `main`.
        sections.before_main = unsafe { &*pages() }.to_vec();
        sections.is_written.resize_with(pages().len(), AtomicBool::default);
    }
    save
};

fn sections() -> &'static Sections {
    // SAFETY: it was set before `main`, and is never freed.
    unsafe { &*SECTIONS.load(Relaxed) }
}

/// Returns the pages that have the two sections. The compiler must assume that they hold any static.
fn pages() -> *mut [Page] {
    let start = (&raw mut __data_start).map_addr(|address| address / PAGE * PAGE);
    let count = ((&raw mut _end).addr() - start.addr()).div_ceil(PAGE);
    std::hint::black_box(std::ptr::slice_from_raw_parts_mut(start.cast(), count))
}

/// Handles SIGSEGV. Outside of the sections, the access is repeated and ends the program.
extern "C" fn mark_page(signal: i32, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: the kernel passes the address of the access. The page is one of the sections.
    unsafe {
        let index = (*info).si_addr().addr().wrapping_sub(pages().addr()) / PAGE;
        let Some(is_written) = sections().is_written.get(index) else {
            libc::signal(signal, libc::SIG_DFL);
            return;
        };
        is_written.store(true, Relaxed);
        let page = pages().cast::<Page>().add(index);
        libc::mprotect(page.cast(), PAGE, libc::PROT_READ | libc::PROT_WRITE);
    }
}

/// The statics of all processes. Dropping it puts those of the host back.
pub struct Statics {
    host: Vec<Page>,
    /// By process. The copy of the process that is in place is not up to date.
    copies: Vec<Vec<Page>>,
    in_place: ProcessId,
}

impl Statics {
    /// Puts the statics of the first process in place.
    ///
    /// # Safety
    /// No other thread may run code of the program while the value lives, and the caller may use no
    /// static meanwhile.
    pub unsafe fn new() -> std::io::Result<Self> {
        // SAFETY: the caller has promised it, and the handler has the signature for SA_SIGINFO.
        unsafe {
            super::trap::set_handler(libc::SIGSEGV, mark_page as *const ())?;
            let host = (*pages()).to_vec();
            (*pages()).copy_from_slice(&sections().before_main);
            libc::mprotect(pages().cast(), pages().len() * PAGE, libc::PROT_READ);
            Ok(Self { host, copies: Vec::new(), in_place: 0 })
        }
    }

    pub fn switch_to(&mut self, process: ProcessId) {
        if process == self.in_place {
            return;
        }
        let Sections { before_main, is_written } = sections();
        self.copies.resize_with(self.copies.len().max(process + 1), || before_main.clone());
        // SAFETY: only suspended threads refer to statics. Each continues only when the copy of its
        // process is in place again.
        let pages = unsafe { &mut *pages() };
        for index in (0..pages.len()).filter(|index| is_written[*index].load(Relaxed)) {
            self.copies[self.in_place][index].copy_from_slice(&pages[index]);
            pages[index].copy_from_slice(&self.copies[process][index]);
        }
        self.in_place = process;
    }
}

impl Drop for Statics {
    fn drop(&mut self) {
        // SAFETY: no simulated thread runs after this.
        unsafe {
            let writable = libc::PROT_READ | libc::PROT_WRITE;
            libc::mprotect(pages().cast(), pages().len() * PAGE, writable);
            (*pages()).copy_from_slice(&self.host);
        }
    }
}
